%% @private
%% A minimal HTTP/1.1 client for one connection to a Millrace server or its reverse proxy.
%%
%% Every operation has a deadline, in the time of `millrace_http:now_ms/0', and all input has size limits.
-module(millrace_http).

-export([address/1, connect/3, exchange/5, hang_up/1, close/1, is_open/1, give_away/2, now_ms/0]).
-export_type([address/0, connection/0, request/0, response/0, failure/0]).

-record(connection, {transport :: gen_tcp | ssl, socket :: term(), address :: address()}).

-type address() :: #{url := binary(), scheme := http | https, host := string(), port := 1..65535, path := binary()}.
-opaque connection() :: #connection{}.
-type request() :: #{
    method := binary(), path := iodata(), headers => [{iodata(), iodata()}], body => iodata(),
    fold => {fun((binary(), term()) -> {ok | stop, term()}), Acc :: term()}}.
%% With `fold', the body of a response with status 200 is passed to the function as it arrives.
-type response() :: #{
    status := 100..599, headers := #{binary() => binary()}, body := binary(),
    folded => {ok | stop | {error, term()}, Acc :: term()}}.
-type failure() :: {unsent | sent, term()}.

-define(HEAD_MAX, 65536).
-define(BODY_MAX, 67108864).
-define(PIECE_MAX, 16777216).

-spec now_ms() -> integer().
now_ms() -> erlang:monotonic_time(millisecond).

%% @doc Parses a server URL, such as `http://host:8420' or `https://streams.example.org/behind/a/path'.
-spec address(unicode:chardata()) -> {ok, address()} | error.
address(Url) ->
    case uri_string:parse(unicode:characters_to_binary(Url)) of
        #{scheme := Scheme, host := Host} = Parts
          when Host =/= <<>>, not is_map_key(userinfo, Parts), not is_map_key(query, Parts),
               (Scheme =:= <<"http">> orelse Scheme =:= <<"https">>) ->
            Kind = binary_to_atom(Scheme),
            Path = string:trim(maps:get(path, Parts, <<>>), trailing, "/"),
            case maps:get(port, Parts, default_port(Kind)) of
                Port when is_integer(Port), Port > 0, Port < 65536 ->
                    {ok, #{
                        url => uri_string:recompose(Parts#{path => Path}), scheme => Kind, host => binary_to_list(Host),
                        port => Port, path => Path}};
                _ -> error
            end;
        _ -> error
    end.

default_port(http) -> 80;
default_port(https) -> 443.

%% @doc Opens a connection. `Tls' extends the defaults, which verify the server against the system's CA certificates.
-spec connect(address(), [term()], integer()) -> {ok, connection()} | {error, term()}.
connect(#{host := Host, port := Port} = Address, Tls, Deadline) ->
    case inet:parse_address(Host) of
        {ok, Literal} -> connect(Literal, family(Literal), Port, Address, Tls, Deadline);
        {error, _} ->
            case connect(Host, inet, Port, Address, Tls, Deadline) of
                {error, Reason} when Reason =:= nxdomain; Reason =:= enetunreach; Reason =:= ehostunreach ->
                    case connect(Host, inet6, Port, Address, Tls, Deadline) of
                        {error, _} -> {error, Reason};
                        Connected -> Connected
                    end;
                Result -> Result
            end
    end.

family(Literal) when tuple_size(Literal) =:= 4 -> inet;
family(_) -> inet6.

connect(Host, Family, Port, Address, Tls, Deadline) ->
    %% Without a timeout, a send to an unresponsive peer would block for minutes.
    Options = [
        Family, binary, {active, false}, {packet, raw}, {nodelay, true}, {keepalive, true}, {buffer, 65536},
        {send_timeout, left(Deadline)}, {send_timeout_close, true}],
    case gen_tcp:connect(Host, Port, Options, left(Deadline)) of
        {ok, Socket} when map_get(scheme, Address) =:= https -> secure(Socket, Address, Tls, Deadline);
        {ok, Socket} -> {ok, #connection{transport = gen_tcp, socket = Socket, address = Address}};
        {error, Reason} -> {error, Reason}
    end.

secure(Socket, #{host := Host} = Address, Tls, Deadline) ->
    try ssl:connect(Socket, tls_options(Host, Tls), left(Deadline)) of
        {ok, Secured} -> {ok, #connection{transport = ssl, socket = Secured, address = Address}};
        {error, Reason} ->
            abort(Socket),
            {error, {tls, Reason}}
    catch
        %% The system has no CA certificates, or the options conflict.
        error:Reason ->
            abort(Socket),
            {error, {tls, Reason}}
    end.

tls_options(Host, Own) ->
    Trust = case [Key || {Key, _} <- Own, Key =:= cacerts orelse Key =:= cacertfile orelse Key =:= verify] of
        [] -> [{cacerts, public_key:cacerts_get()}];
        _ -> []
    end,
    Name = case inet:parse_address(Host) of
        {ok, _} -> [];
        {error, _} -> [{server_name_indication, Host}]
    end,
    Default = Trust ++ Name ++ [
        {verify, verify_peer}, {depth, 10},
        {customize_hostname_check, [{match_fun, public_key:pkix_verify_hostname_match_fun(https)}]}],
    Own ++ [{Key, Value} || {Key, Value} <- Default, not lists:keymember(Key, 1, Own)].

%% @doc Sends a request, and returns the response and whether the connection is reusable. An error closes the
%% connection. `unsent' means that the server cannot have received the complete request. `TimeoutMs' limits the send,
%% and the wait for each chunk of a folded body.
-spec exchange(connection(), request(), [{iodata(), iodata()}], integer(), pos_integer()) ->
    {ok, response(), keep | close} | {error, failure()}.
exchange(Connection, #{method := Method, path := Path} = Request, More, Deadline, TimeoutMs) ->
    Address = Connection#connection.address,
    Body = maps:get(body, Request, <<>>),
    Length = case Method of
        <<"GET">> -> [];
        _ -> [<<"Content-Length: ">>, integer_to_binary(iolist_size(Body)), <<"\r\n">>]
    end,
    Head = [
        Method, $\s, maps:get(path, Address), Path, <<" HTTP/1.1\r\nHost: ">>, authority(Address), <<"\r\n">>, Length,
        [[Name, <<": ">>, Value, <<"\r\n">>] || {Name, Value} <- More ++ maps:get(headers, Request, [])], <<"\r\n">>],
    _ = set(Connection, [{send_timeout, min(TimeoutMs, left(Deadline))}]),
    case send(Connection, [Head, Body]) of
        ok -> answered(answer(Connection, Request, <<>>, Deadline, TimeoutMs), Connection);
        {error, Reason} ->
            ok = close(Connection),
            %% The server may have rejected a partial request, or received all of it before the connection broke.
            {error, {sent, Reason}}
    end.

answered({error, Reason}, Connection) ->
    ok = close(Connection),
    {error, {sent, Reason}};
answered(Answer, _) -> Answer.

authority(#{host := Host, port := Port, scheme := Scheme}) ->
    Name = case lists:member($:, Host) of
        true -> [$[, Host, $]];
        false -> Host
    end,
    case default_port(Scheme) of
        Port -> Name;
        _ -> [Name, $:, integer_to_binary(Port)]
    end.

answer(Connection, #{method := Method} = Request, Buffer, Deadline, TimeoutMs) ->
    case binary:split(Buffer, <<"\r\n\r\n">>) of
        [Head, Rest] ->
            case head(Head) of
                {ok, Status, _} when Status < 200 -> answer(Connection, Request, Rest, Deadline, TimeoutMs);
                {ok, 200, #{<<"transfer-encoding">> := <<"chunked">>} = Headers} when is_map_key(fold, Request) ->
                    {Function, Acc} = map_get(fold, Request),
                    {Folded, Left} = fold_chunks(Connection, Rest, TimeoutMs, Function, Acc),
                    {ok, #{status => 200, headers => Headers, body => <<>>, folded => Folded}, further(Headers, Left)};
                {ok, Status, Headers} ->
                    case body(Connection, Method, Status, Headers, Rest, Deadline) of
                        {ok, Body, Left} ->
                            Response = #{status => Status, headers => Headers, body => Body},
                            {ok, fold_body(Request, Response), further(Headers, Left)};
                        {error, Reason} -> {error, Reason}
                    end;
                error -> {error, bad_answer}
            end;
        [_] when byte_size(Buffer) > ?HEAD_MAX -> {error, bad_answer};
        [_] ->
            case receive_some(Connection, 0, Deadline) of
                {ok, More} -> answer(Connection, Request, <<Buffer/binary, More/binary>>, Deadline, TimeoutMs);
                {error, Reason} -> {error, Reason}
            end
    end.

fold_body(#{fold := {Function, Acc}}, #{status := 200, body := Body} = Response) ->
    Response#{folded => Function(Body, Acc)};
fold_body(_, Response) -> Response.

%% An error is part of the result, because the request must not be retried once the function has been called.
fold_chunks(Connection, Buffer, TimeoutMs, Function, Acc) ->
    case chunk(Connection, Buffer, now_ms() + TimeoutMs) of
        {ok, Chunk, Left} ->
            case Function(Chunk, Acc) of
                {ok, Changed} -> fold_chunks(Connection, Left, TimeoutMs, Function, Changed);
                {stop, Changed} -> {{stop, Changed}, unread}
            end;
        {done, Left} -> {{ok, Acc}, Left};
        {error, Reason} -> {{{error, Reason}, Acc}, unread}
    end.

further(#{<<"connection">> := <<"close">>}, _) -> close;
further(_, <<>>) -> keep;
further(_, _) -> close.

head(Head) ->
    case binary:split(Head, <<"\r\n">>, [global]) of
        [<<"HTTP/1.", _, $\s, Status:3/binary, _/binary>> | Lines] ->
            try {ok, binary_to_integer(Status), maps:from_list([field(Line) || Line <- Lines])}
            catch
                error:_ -> error
            end;
        _ -> error
    end.

field(Line) ->
    [Name, Value] = binary:split(Line, <<":">>),
    {<< <<(lower(C))>> || <<C>> <= Name >>, string:trim(Value, both, " \t")}.

lower(C) when C >= $A, C =< $Z -> C + 32;
lower(C) -> C.

%% Returns the body and any excess bytes, or `close' if the end of the connection delimits the body.
body(_, Method, Status, _, Rest, _) when Method =:= <<"HEAD">>; Status =:= 204; Status =:= 304 -> {ok, <<>>, Rest};
body(Connection, _, _, #{<<"transfer-encoding">> := <<"chunked">>}, Rest, Deadline) ->
    chunks(Connection, Rest, Deadline, [], 0);
body(Connection, _, _, #{<<"content-length">> := Length}, Rest, Deadline) ->
    try binary_to_integer(Length) of
        Size when Size >= 0, Size =< ?BODY_MAX -> exactly(Connection, Size, Rest, Deadline);
        _ -> {error, answer_too_large}
    catch
        error:badarg -> {error, bad_answer}
    end;
body(Connection, _, _, _, Rest, Deadline) -> to_end(Connection, [Rest], byte_size(Rest), Deadline).

exactly(_, Size, Buffer, _) when byte_size(Buffer) >= Size ->
    <<Body:Size/binary, Left/binary>> = Buffer,
    {ok, Body, Left};
exactly(Connection, Size, Buffer, Deadline) -> pieces(Connection, Size - byte_size(Buffer), [Buffer], Deadline).

pieces(_, 0, Pieces, _) -> {ok, iolist_to_binary(lists:reverse(Pieces)), <<>>};
pieces(Connection, Missing, Pieces, Deadline) ->
    case receive_some(Connection, min(Missing, ?PIECE_MAX), Deadline) of
        {ok, Piece} -> pieces(Connection, Missing - byte_size(Piece), [Piece | Pieces], Deadline);
        {error, Reason} -> {error, Reason}
    end.

to_end(_, _, Size, _) when Size > ?BODY_MAX -> {error, answer_too_large};
to_end(Connection, Pieces, Size, Deadline) ->
    case receive_some(Connection, 0, Deadline) of
        {ok, Piece} -> to_end(Connection, [Piece | Pieces], Size + byte_size(Piece), Deadline);
        {error, closed} -> {ok, iolist_to_binary(lists:reverse(Pieces)), <<"closed">>};
        {error, Reason} -> {error, Reason}
    end.

chunks(_, _, _, _, Size) when Size > ?BODY_MAX -> {error, answer_too_large};
chunks(Connection, Buffer, Deadline, Chunks, Size) ->
    case chunk(Connection, Buffer, Deadline) of
        {ok, Chunk, Left} -> chunks(Connection, Left, Deadline, [Chunk | Chunks], Size + byte_size(Chunk));
        {done, Left} -> {ok, iolist_to_binary(lists:reverse(Chunks)), Left};
        {error, Reason} -> {error, Reason}
    end.

chunk(Connection, Buffer, Deadline) ->
    case binary:split(Buffer, <<"\r\n">>) of
        [Line, Rest] ->
            try binary_to_integer(string:trim(hd(binary:split(Line, <<";">>))), 16) of
                0 -> trailers(Connection, Rest, Deadline);
                Length when Length > 0, Length =< ?BODY_MAX ->
                    case exactly(Connection, Length + 2, Rest, Deadline) of
                        {ok, <<Chunk:Length/binary, "\r\n">>, Left} -> {ok, Chunk, Left};
                        {ok, _, _} -> {error, bad_answer};
                        {error, Reason} -> {error, Reason}
                    end;
                _ -> {error, answer_too_large}
            catch
                error:badarg -> {error, bad_answer}
            end;
        [_] when byte_size(Buffer) > 1024 -> {error, bad_answer};
        [_] -> more(Connection, Buffer, Deadline, fun(All) -> chunk(Connection, All, Deadline) end)
    end.

trailers(Connection, Buffer, Deadline) ->
    case binary:split(Buffer, <<"\r\n">>) of
        [<<>>, Left] -> {done, Left};
        [_, Rest] -> trailers(Connection, Rest, Deadline);
        [_] when byte_size(Buffer) > ?HEAD_MAX -> {error, bad_answer};
        [_] -> more(Connection, Buffer, Deadline, fun(All) -> trailers(Connection, All, Deadline) end)
    end.

more(Connection, Buffer, Deadline, Next) ->
    case receive_some(Connection, 0, Deadline) of
        {ok, More} -> Next(<<Buffer/binary, More/binary>>);
        {error, Reason} -> {error, Reason}
    end.

%% @doc Half-closes the connection, which cancels a long poll. A response in flight still arrives. Any process can call
%% this function.
-spec hang_up(connection()) -> ok.
hang_up(#connection{transport = Transport, socket = Socket}) ->
    _ = Transport:shutdown(Socket, write),
    ok.

%% @doc Returns whether an idle connection is reusable. The server closes connections after an idle timeout.
-spec is_open(connection()) -> boolean().
is_open(#connection{transport = gen_tcp, socket = Socket}) -> gen_tcp:recv(Socket, 0, 0) =:= {error, timeout};
is_open(_) -> true.

%% @doc Aborts the connection. A graceful close would wait for unsent data, which takes minutes if the network is down.
-spec close(connection()) -> ok.
close(#connection{transport = gen_tcp, socket = Socket}) -> abort(Socket);
close(#connection{transport = ssl, socket = Socket}) ->
    _ = spawn(fun() -> ssl:close(Socket) end),
    ok.

abort(Socket) ->
    _ = inet:setopts(Socket, [{linger, {true, 0}}]),
    gen_tcp:close(Socket).

%% @doc Transfers the connection to another process, whose exit closes it. Only the current owner can call this.
-spec give_away(connection(), pid()) -> ok | {error, term()}.
give_away(#connection{transport = Transport, socket = Socket}, Pid) -> Transport:controlling_process(Socket, Pid).

send(#connection{transport = Transport, socket = Socket}, Data) -> Transport:send(Socket, Data).

set(#connection{transport = gen_tcp, socket = Socket}, Options) -> inet:setopts(Socket, Options);
set(#connection{transport = ssl}, _) -> ok.

receive_some(#connection{transport = Transport, socket = Socket}, Length, Deadline) ->
    Transport:recv(Socket, Length, left(Deadline)).

left(Deadline) -> max(1, Deadline - now_ms()).
