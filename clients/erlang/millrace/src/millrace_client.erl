%% @private
%% Manages the server addresses and the connection pool, and retries requests.
%%
%% The process lends connections and never blocks on one. Each caller connects, sends and receives in its own process. A
%% connection closes when its borrower exits, so that the server cancels the pending request.
-module(millrace_client).
-behaviour(gen_server).

-export([start_link/2, request/3, failure/3, failure/4, problem/1, codes/0]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2, terminate/2]).
-export_type([options/0, failure/0, request_options/0]).

-type options() :: #{
    urls := [unicode:chardata()],
    token => binary() | fun(() -> binary()),
    timeout => pos_integer(),
    retry_for => pos_integer(),
    pool_size => pos_integer(),
    tls => [term()]}.
%% The options of a client. `urls' lists a single server or several cluster nodes. `token' is the bearer token, or a
%% function that returns it. `timeout' (10 s by default) limits each attempt of a request, and `retry_for' (30 s) limits
%% all attempts together. Both are in milliseconds. `pool_size' (16) is the maximum number of concurrent requests. `tls'
%% contains options for `ssl:connect/3', which are added to the defaults that verify the server against the system's CA
%% certificates.

-type failure() :: #{
    code := atom() | binary(), detail := binary(), applied := no | 'maybe' | yes, retryable := boolean(),
    status => pos_integer(), retry_after => non_neg_integer(), document => map(), option => term(),
    records => pos_integer(), position => non_neg_integer(), clause => binary()}.
%% An error, with the fields of the server's error response. The code is `unreachable' if no server responded. `applied'
%% reports whether the request took effect despite the error. For an error in SQL, `position' is the number of code
%% points before it, in the text that `clause' names.

-type request_options() :: #{
    deadline => integer() | infinity,   % when to give up, by millrace_http:now_ms/0
    wait => non_neg_integer(),          % the duration of a long poll
    timeout => pos_integer(),           % replaces the client's timeout; `deadline' then limits only retries
    deduplicated_for => pos_integer(),  % how long after an attempt with an unknown outcome a retry is still safe
    kind => shared | own,               % whether it counts against `pool_size'
    cancelled => fun(() -> boolean()),  % checked before each attempt
    token_failure => retry | fail,      % what to do if the token function fails
    on_connection => fun((millrace_http:connection()) -> term())}.

-record(address, {what :: millrace_http:address(), failures = 0 :: non_neg_integer(), down_until = 0 :: integer()}).
-record(loan, {connection :: none | millrace_http:connection(), address :: pos_integer(), kind :: shared | own}).
-record(state, {
    name :: term(),
    settings :: map(),
    addresses :: tuple(),
    next = 1 :: pos_integer(),
    idle = [] :: [{millrace_http:connection(), pos_integer(), integer()}],
    loans = #{} :: #{reference() => #loan{}},
    shared = 0 :: non_neg_integer(),
    waiting = queue:new() :: queue:queue({gen_server:from(), integer()})}).

-define(IDLE_MS, 15000).
-define(SWEEP_MS, 1000).
-define(BACKOFF_MS, 25).
-define(BACKOFF_MAX_MS, 2000).
-define(DOWN_MAX_MS, 5000).

-spec start_link(term(), options()) -> gen_server:start_ret().
start_link(Name, Options) ->
    case millrace_options:check(client, Options) of
        ok -> gen_server:start_link({via, millrace_names, Name}, ?MODULE, {Name, Options}, []);
        Error -> Error
    end.

%%% Requests, in the caller's process

%% @doc Retries the request until a final response or the deadline, so the request must be idempotent. `had_doubt' in a
%% response means that an earlier attempt may have taken effect.
-spec request(term(), millrace_http:request(), request_options()) -> {ok, map()} | {error, failure()}.
request(Client, Request, Options) ->
    try_it(Client, Request, Options, 0, no, infinity).

try_it(Client, Request, Options, Tries, Applied, SafeUntil) ->
    AttemptedAt = os:system_time(millisecond), % the monotonic clock stops while the machine is suspended
    Result = case (maps:get(cancelled, Options, fun() -> false end))() of
        true -> {fail, failure(closed, <<"the request was cancelled">>, no), none};
        false when AttemptedAt > SafeUntil ->
            Words = "the request was not confirmed within ~b ms, and a later retry could create duplicates; "
                    "check whether the records are in the stream",
            {fail, failure(unreachable, Words, [map_get(deduplicated_for, Options)], 'maybe'), none};
        false -> once(Client, Request, Options, Tries)
    end,
    case Result of
        {ok, Answer} -> {ok, Answer#{had_doubt => Applied =/= no}};
        {fail, Failure, _} -> {error, doubted(Failure, Applied)};
        {retry, #{applied := Now} = Failure, Delay} ->
            Doubt = worse(Now, Applied),
            Deadline = deadline(Options),
            case millrace_http:now_ms() + Delay of
                Then when Then >= Deadline -> {error, doubted(Failure, Applied)};
                _ ->
                    timer:sleep(Delay),
                    try_it(Client, Request, Options, Tries + 1, Doubt, case Options of
                        #{deduplicated_for := Ms} when Doubt =/= no -> min(SafeUntil, AttemptedAt + Ms);
                        _ -> SafeUntil
                    end)
            end
    end.

doubted(#{applied := Now} = Failure, Applied) -> Failure#{applied := worse(Now, Applied)}.

worse(yes, _) -> yes;
worse(_, yes) -> yes;
worse('maybe', _) -> 'maybe';
worse(_, 'maybe') -> 'maybe';
worse(no, no) -> no.

%% An atom is greater than any number.
deadline(Options) -> maps:get(deadline, Options, infinity).

once(Client, Request, Options, Tries) ->
    Fetched = case millrace_names:lookup(Client) of
        {_, #{token := Source, timeout := Timeout}} -> millrace_token:fetch(Source, Timeout);
        _ -> down
    end,
    case Fetched of
        {ok, Token} -> once(Client, Request, Options, Tries, Token);
        down -> not_running(Client, Tries);
        {error, Failure} when map_get(token_failure, Options) =:= fail -> {fail, Failure, none};
        {error, #{detail := Detail} = Failure} ->
            _ = [logger:warning("millrace: ~ts; retrying", [Detail], #{application => millrace}) || Tries rem 30 =:= 0],
            {retry, Failure, backoff(Tries)}
    end.

not_running(Client, Tries) ->
    #{detail := Detail} = Failure = failure(unreachable, "the client ~0tp is not running", [Client], no),
    %% The first attempts can coincide with a restart of the client.
    _ = [logger:warning("millrace: ~ts; retrying", [Detail], #{application => millrace}) || Tries rem 30 =:= 6],
    {retry, Failure, backoff(Tries)}.

once(Client, Request, Options, Tries, Token) ->
    Kind = maps:get(kind, Options, shared),
    case millrace_names:call(Client, {lend, Kind, deadline(Options)}, infinity) of
        down -> not_running(Client, Tries);
        {ok, busy} ->
            {fail, failure(busy, <<"all pooled connections are in use; increase pool_size">>, no), none};
        {ok, {Loan, Address, Connection, Settings}} ->
            Began = erlang:monotonic_time(),
            Now = millrace_http:now_ms(),
            Usual = min(deadline(Options), Now + maps:get(timeout, Settings) + maps:get(wait, Options, 0)),
            Limit = case Options of
                #{timeout := Ms} -> Now + Ms;
                _ -> Usual
            end,
            Opened = case Connection of
                none -> millrace_http:connect(Address, maps:get(tls, Settings), min(Limit, Usual));
                _ -> {ok, Connection}
            end,
            Result = exchange(Opened, Request, Options, Settings#{token => Token}, Limit),
            give_back(Client, Loan, Connection, Result),
            measure(Client, Request, Address, Began, Result),
            judge(Result, Connection =/= none, Tries, Settings)
    end.

exchange({error, Reason}, _, _, _, _) -> {error, {unsent, Reason}};
exchange({ok, Connection}, Request, Options, Settings, Limit) ->
    case Options of
        #{on_connection := Tell} -> _ = Tell(Connection), ok;
        _ -> ok
    end,
    Headers = [{<<"User-Agent">>, <<"millrace-erlang">>} | authorization(Settings) ++ patience(Options, Limit)],
    Timeout = maps:get(timeout, Options, maps:get(timeout, Settings)),
    case millrace_http:exchange(Connection, Request, Headers, Limit, Timeout) of
        {ok, Answer, keep} -> {ok, Answer, Connection};
        {ok, Answer, close} ->
            ok = millrace_http:close(Connection),
            {ok, Answer, none};
        {error, Failure} -> {error, Failure}
    end.

authorization(#{token := none}) -> [];
authorization(#{token := Token}) -> [{<<"Authorization">>, [<<"Bearer ">>, Token]}].

%% Asks the server to time out first, because its response says whether the request took effect.
patience(#{wait := Wait}, _) when Wait > 0 -> [];
patience(_, Limit) ->
    case (Limit - millrace_http:now_ms() - 500) div 1000 of
        Seconds when Seconds > 0 -> [{<<"Prefer">>, [<<"wait=">>, integer_to_binary(min(Seconds, 3600))]}];
        _ -> []
    end.

give_back(Client, Loan, Lent, Result) ->
    {Kept, Health} = case Result of
        {ok, #{status := Status}, Connection} when Status =:= 502; Status =:= 503; Status =:= 504 -> {Connection, down};
        {ok, _, Connection} -> {Connection, up};
        {error, {unsent, _}} -> {none, down};
        {error, {sent, timeout}} -> {none, down};
        {error, _} -> {none, unknown}
    end,
    case millrace_names:whereis_name(Client) of
        undefined -> ok;
        Pid ->
            Mine = if
                Kept =:= none; Lent =/= none -> Kept;
                true ->
                    case millrace_http:give_away(Kept, Pid) of
                        ok -> Kept;
                        {error, _} -> none
                    end
            end,
            gen_server:cast(Pid, {back, Loan, Mine, Health})
    end.

measure(Client, #{method := Method}, #{url := Url}, Began, Result) ->
    Facts = #{client => Client, method => Method, url => Url},
    millrace_telemetry:execute([request, stop], #{duration => erlang:monotonic_time() - Began}, case Result of
        {ok, #{status := Status}, _} -> Facts#{status => Status};
        {error, {_, Reason}} -> Facts#{reason => Reason}
    end).

%% Decides whether to return the result of an attempt or to retry.
judge({ok, #{status := Status} = Answer, _}, _, _, _) when Status < 400 -> {ok, Answer};
judge({ok, #{status := Status} = Answer, _}, _, Tries, _) ->
    Failure = problem(Answer),
    case Failure of
        #{retry_after := Seconds} when map_get(retryable, Failure); Status =:= 401 ->
            %% Jitter keeps clients that received the same delay from retrying together.
            {retry, Failure, Seconds * 1000 + rand:uniform(100 + Seconds * 50)};
        #{retryable := true} -> {retry, Failure, backoff(Tries)};
        _ -> {fail, Failure, none}
    end;
judge({error, {Sent, Reason}}, WasUsed, Tries, #{servers := Servers}) ->
    Applied = case Sent of
        unsent -> no;
        sent -> 'maybe'
    end,
    Failure = failure(unreachable, reason(Reason), Applied),
    %% Another server, or a new connection that replaces an idle one, can be tried without a backoff.
    Delay = if
        Tries =:= 0, WasUsed; Tries + 1 < Servers -> 0;
        true -> backoff(Tries - Servers + 1)
    end,
    {retry, Failure, Delay}.

reason({tls, Reason}) -> text("TLS handshake failed: ~0tp", [Reason]);
reason(Reason) when is_atom(Reason) ->
    case inet:format_error(Reason) of
        "unknown POSIX" ++ _ -> text("no response: ~0tp", [Reason]);
        Words -> text("no response: ~ts", [Words])
    end;
reason(Reason) -> text("no response: ~0tp", [Reason]).

text(Format, Arguments) -> unicode:characters_to_binary(io_lib:format(Format, Arguments)).

backoff(Tries) ->
    Most = min(?BACKOFF_MAX_MS, ?BACKOFF_MS bsl min(max(Tries, 0), 10)),
    Most div 2 + rand:uniform(Most div 2 + 1).

%% @doc Converts an error response to an error.
-spec problem(map()) -> failure().
problem(#{status := Status, headers := Headers, body := Body}) ->
    Known = case millrace_json:decode(Body) of
        {ok, #{<<"code">> := Code} = Document} when is_binary(Code) ->
            Detail = case Document of
                #{<<"detail">> := Text} when is_binary(Text) -> Text;
                #{<<"title">> := Text} when is_binary(Text) -> Text;
                _ -> Code
            end,
            Failure = failure(known(Code), Detail, applied(maps:get(<<"applied">>, Document, null), Status)),
            maps:merge(position(Document), Failure#{
                retryable := maps:get(<<"retryable">>, Document, false) =:= true, document => Document});
        _ ->
            %% The response is not from Millrace, but for example from a proxy.
            Words = text("the response has status ~b but is not a Millrace error response", [Status]),
            Failure = failure(unexpected_answer, Words, applied(null, Status)),
            Failure#{retryable := lists:member(Status, [408, 425, 429, 500, 502, 503, 504])}
    end,
    case Headers of
        #{<<"retry-after">> := Seconds} ->
            try Known#{status => Status, retry_after => max(0, binary_to_integer(Seconds))}
            catch
                error:badarg -> Known#{status => Status}
            end;
        _ -> Known#{status => Status}
    end.

position(#{<<"position">> := Position, <<"clause">> := Clause}) ->
    #{position => binary_to_integer(Position), clause => Clause};
position(#{<<"clause">> := Clause}) -> #{clause => Clause};
position(_) -> #{}.

applied(<<"no">>, _) -> no;
applied(<<"yes">>, _) -> yes;
applied(<<"maybe">>, _) -> 'maybe';
applied(_, Status) when Status >= 500 -> 'maybe';
applied(_, _) -> no.

known(Code) ->
    _ = codes(),
    try binary_to_existing_atom(Code)
    catch
        error:_ -> Code
    end.

%% @doc Returns the known error codes. Codes that newer servers add are reported as binaries.
-spec codes() -> [atom()].
codes() -> [
    malformed_request, tls_required, bad_name, unknown_field, missing_field, wrong_type, bad_value, bad_parameter,
    bad_header, bad_json, bad_encoding, bad_cloudevent, bad_cursor, bad_page_token, empty_body, key_not_found,
    too_many_shards, unauthenticated, forbidden, foreign_origin, foreign_host, not_found, method_not_allowed,
    not_acceptable, opaque_values, request_timeout, unsupported_media_type, unsupported_encoding,
    unknown_expectation, unsupported_method, unsupported_transfer_coding, unsupported_http_version, record_too_large,
    body_too_large, batch_too_large, uri_too_long, headers_too_large, stream_not_found, shard_not_found,
    exists_differently, already_exists, revision_mismatch, fixed_field, catalog_full, catalog_failed, force_required,
    stream_closed, content_type_mismatch, stale_stream_seq, record_not_found, tier_not_configured, erasure_not_found,
    stream_replaced, stream_in_use, subscription_not_found, wrong_delivery, too_many_consumers, bad_ack_id,
    attempt_not_found, connector_not_found, connector_type_not_found, connector_refused, connector_program_failed,
    invalid_sql, sql_unknown_stream, sql_failed, sql_limit_exceeded, sql_busy, sql_unavailable,
    column_mismatch, column_in_use, inbox_not_found, invalid_signature,
    query_not_found, view_not_found, row_not_found, view_stopped, row_recomputed,
    secret_missing, token_not_found, last_admin, trimmed, beyond_tail, tail_moved, sequence_reused, sequence_too_old,
    sequence_gap, stale_producer, producers_full, idempotency_mismatch, idempotency_in_progress, idempotency_full,
    node_not_found, last_node, feature_unsupported, node_unreachable,
    overloaded, rate_limited, quota_full, too_many_connections,
    owner_moved, owner_unavailable, deadline_exceeded, stopping, not_ready, disk_full, storage_failed, damaged,
    partly_applied, backup_running, kept_elsewhere, storage_unavailable, internal
].

-spec failure(atom() | binary(), binary(), no | 'maybe' | yes) -> failure().
failure(Code, Detail, Applied) ->
    #{code => Code, detail => Detail, applied => Applied, retryable => Code =:= unreachable orelse Code =:= busy}.

-spec failure(atom(), io:format(), [term()], no | 'maybe' | yes) -> failure().
failure(Code, Format, Arguments, Applied) -> failure(Code, text(Format, Arguments), Applied).

%%% The process

-spec init({term(), options()}) -> {ok, #state{}}.
init({Name, #{urls := Urls} = Options}) ->
    _ = process_flag(trap_exit, true),
    Addresses = list_to_tuple([#address{what = What} || Url <- Urls, {ok, What} <- [millrace_http:address(Url)]]),
    Timeout = maps:get(timeout, Options, 10000),
    Settings = #{
        timeout => Timeout, tls => maps:get(tls, Options, []), servers => tuple_size(Addresses),
        pool_size => maps:get(pool_size, Options, 16)},
    _ = erlang:send_after(?SWEEP_MS, self(), sweep),
    ok = millrace_names:publish(Name, #{
        retry_for => maps:get(retry_for, Options, 30000), timeout => Timeout, token => millrace_token:source(Options)}),
    %% Clients with the same list of URLs start at different servers.
    {ok, #state{name = Name, settings = Settings, addresses = Addresses, next = rand:uniform(tuple_size(Addresses))}}.

-spec handle_call(term(), gen_server:from(), #state{}) -> {reply, term(), #state{}} | {noreply, #state{}}.
handle_call({lend, own, _}, From, State) ->
    {Answer, Next} = lend(own, From, State),
    {reply, Answer, Next};
handle_call({lend, shared, Deadline}, From, #state{shared = Shared, settings = #{pool_size := Size}} = State) ->
    case Shared < Size andalso queue:is_empty(State#state.waiting) of
        true ->
            {Answer, Next} = lend(shared, From, State),
            {reply, Answer, Next};
        false -> {noreply, State#state{waiting = queue:in({From, Deadline}, State#state.waiting)}}
    end.

lend(Kind, {Pid, _}, #state{settings = Settings} = State) ->
    Now = millrace_http:now_ms(),
    Loan = monitor(process, Pid),
    {Connection, Index, Rest} = case take_idle(State#state.idle, Now) of
        none -> {none, choose(State, Now), []};
        Found -> Found
    end,
    Address = element(Index, State#state.addresses),
    Lent = #loan{connection = Connection, address = Index, kind = Kind},
    Shared = State#state.shared + counts(Kind),
    {{Loan, Address#address.what, Connection, Settings}, State#state{
        idle = Rest, loans = (State#state.loans)#{Loan => Lent}, shared = Shared,
        next = case Connection of
            none -> Index rem tuple_size(State#state.addresses) + 1;
            _ -> State#state.next
        end}}.

counts(shared) -> 1;
counts(own) -> 0.

take_idle([], _) -> none;
take_idle([{Connection, Index, Since} | Rest], Now) ->
    case Now - Since < ?IDLE_MS andalso millrace_http:is_open(Connection) of
        true -> {Connection, Index, Rest};
        false ->
            ok = millrace_http:close(Connection),
            take_idle(Rest, Now)
    end.

%% Selects the next available server. If all are down, selects the one that has been down longest.
choose(#state{addresses = Addresses, next = Next}, Now) ->
    Count = tuple_size(Addresses),
    Turn = [(Next + Step - 1) rem Count + 1 || Step <- lists:seq(0, Count - 1)],
    Times = [{max(Now, (element(Index, Addresses))#address.down_until), Place, Index}
             || {Place, Index} <- lists:zip(lists:seq(1, Count), Turn)],
    {_, _, Chosen} = lists:min(Times),
    Chosen.

-spec handle_cast(term(), #state{}) -> {noreply, #state{}}.
handle_cast({back, Loan, Connection, Health}, #state{loans = Loans} = State) ->
    true = demonitor(Loan, [flush]),
    case maps:take(Loan, Loans) of
        {#loan{address = Index, kind = Kind}, Left} ->
            Now = millrace_http:now_ms(),
            Idle = case Connection of
                none -> State#state.idle;
                _ -> [{Connection, Index, Now} | State#state.idle]
            end,
            Changed = State#state{loans = Left, idle = Idle, shared = State#state.shared - counts(Kind)},
            {noreply, serve(health(Health, Index, Now, Changed))};
        error -> {noreply, State}
    end.

health(unknown, _, _, State) -> State;
health(up, Index, _, #state{addresses = Addresses} = State) ->
    case element(Index, Addresses) of
        #address{failures = 0} -> State;
        Address -> State#state{addresses = setelement(Index, Addresses, Address#address{failures = 0, down_until = 0})}
    end;
health(down, Index, Now, #state{addresses = Addresses} = State) ->
    #address{failures = Failures} = Address = element(Index, Addresses),
    Until = Now + min(?DOWN_MAX_MS, 100 bsl min(Failures, 10)),
    {Gone, Idle} = lists:partition(fun({_, Of, _}) -> Of =:= Index end, State#state.idle),
    lists:foreach(fun({Connection, _, _}) -> ok = millrace_http:close(Connection) end, Gone),
    Down = Address#address{failures = Failures + 1, down_until = Until},
    State#state{idle = Idle, addresses = setelement(Index, Addresses, Down)}.

%% Serves the waiting callers in order, and fails those whose deadline has passed.
serve(#state{waiting = Waiting, shared = Shared, settings = #{pool_size := Size}} = State) ->
    case queue:peek(Waiting) of
        {value, {From, Deadline}} ->
            IsLate = Deadline =< millrace_http:now_ms(),
            if
                IsLate ->
                    gen_server:reply(From, busy),
                    serve(State#state{waiting = queue:drop(Waiting)});
                Shared < Size ->
                    {Answer, Next} = lend(shared, From, State#state{waiting = queue:drop(Waiting)}),
                    gen_server:reply(From, Answer),
                    serve(Next);
                true -> State
            end;
        empty -> State
    end.

-spec handle_info(term(), #state{}) -> {noreply, #state{}}.
handle_info({'DOWN', Loan, process, _, _}, #state{loans = Loans} = State) ->
    case maps:take(Loan, Loans) of
        {#loan{connection = Connection, kind = Kind}, Left} ->
            _ = [ok = millrace_http:close(Connection) || Connection =/= none],
            {noreply, serve(State#state{loans = Left, shared = State#state.shared - counts(Kind)})};
        error -> {noreply, State}
    end;
handle_info(sweep, #state{idle = Idle} = State) ->
    _ = erlang:send_after(?SWEEP_MS, self(), sweep),
    Now = millrace_http:now_ms(),
    {Kept, Old} = lists:splitwith(fun({_, _, Since}) -> Now - Since < ?IDLE_MS end, Idle),
    lists:foreach(fun({Connection, _, _}) -> ok = millrace_http:close(Connection) end, Old),
    {noreply, serve(State#state{idle = Kept})};
handle_info(_, State) -> {noreply, State}.

-spec terminate(term(), #state{}) -> ok.
terminate(_, #state{name = Name}) -> millrace_names:unregister_name(Name).
