%% @doc The Erlang client for Millrace, a database for durable, partitioned event streams over HTTP.
%%
%% ```
%% {ok, _} = application:ensure_all_started(millrace),
%% ok = millrace:start_client(here, #{urls => ["http://localhost:8420"]}),
%% {ok, _} = millrace:append(here, <<"orders">>, #{key => <<"ada">>, value => #{item => tea}}),
%% {ok, Count, _} = millrace:fold(here, <<"orders">>, fun(_, N) -> {ok, N + 1} end, 0, #{}).
%% '''
%%
%% For high throughput, use a producer ({@link millrace_producer}). To consume a subscription (consumer group), use a
%% consumer ({@link millrace_consumer}). For continuous queries and views, see {@link millrace_views}.
%% The name of a client, producer or consumer can be any term.
-module(millrace).

-export([start_client/2, start_producer/2, start_consumer/2, stop/1, stop/2]).
-export([client_spec/2, producer_spec/2, consumer_spec/2]).
-export([append/3, append/4, fold/5, call/3, call/4, ensure_stream/3, ensure_subscription/3]).
-export([close_stream/2, last_record/3, fold_streams/5]).
-export([sql/2, sql/3, fold_sql/5]).
-export([deadline/1, format_error/1]).
-export_type([record/0, stored/0, value/0, failure/0, sql_options/0, sql_result/0, sql_summary/0, row/0]).
-export_type([append_options/0, selection/0, event/0]).

%% OTP 29 has a built-in type of the same name.
-compile({nowarn_redefined_builtin_type, {record, 0}}).

-type record() :: millrace_record:record().
%% A record to append: `#{value => Value, key => Key, headers => Headers}'. Only `value' is required.
-type stored() :: millrace_record:stored().
%% A record that was read from a stream. Its `value' can be appended again without conversion.
-type value() :: millrace_record:value().
%% A record's value: a term to encode as JSON, `{json, Text}' for JSON that is already encoded, or `{bytes, ContentType,
%% Bytes}' for opaque data. A plain binary is encoded as a JSON string.
-type failure() :: millrace_client:failure().
%% An error, such as `#{code := stream_not_found, detail := Text, applied := no, ...}'. `applied' reports whether the
%% request took effect: `no', `yes' or `maybe'. See {@link format_error/1}.
-type append_options() :: #{
    idempotency_key => binary(), close => boolean(),
    create => boolean() | #{idle_ttl | expires_at | close_after | content_type => binary()}}.
%% The options of an append. `close' closes the stream atomically with the append. `create' creates a missing stream,
%% optionally with settings.
-type selection() :: [binary()] | {prefix, unicode:chardata()}.
%% A list of streams, or all streams whose names start with a prefix.
-type event() ::
    {record, binary(), stored()} | {stream | closed | removed | gap | restored | binary(), binary() | null, map()}.
%% An event of {@link fold_streams/5}: its kind, the name of its stream, and the record or the event's fields.
-type sql_options() :: #{params => map() | [millrace_json:json()], timeout => pos_integer(), fresh => boolean()}.
%% The options of a statement. `params' has the values of named parameters (`:name') as a map, or of positional ones
%% (`?') as a list. `timeout' (60 s) is how long each attempt waits for data, and replaces the client's `timeout'.
%% `fresh' applies to the views and tables in the statement, as in {@link millrace_views:row/4}.
-type row() :: [millrace_json:json()].
%% One value for each column. A number that is too large to convert is `{json, Text}'.
-type sql_summary() :: #{
    columns := [binary()], row_count := non_neg_integer(), warnings := [binary()],
    scanned_records := non_neg_integer(), scanned_bytes := non_neg_integer()}.
%% The description of a complete result. `warnings' lists likely mistakes, such as a field that occurs in no record.
-type sql_result() :: #{
    columns := [binary()], rows := [row()], row_count := non_neg_integer(), warnings := [binary()],
    scanned_records := non_neg_integer(), scanned_bytes := non_neg_integer()}.
%% A complete result with its rows.

%%% Starting and stopping

%% @doc Starts a client. The client connects on demand, and keeps running while servers are unreachable.
-spec start_client(term(), millrace_client:options()) -> ok | {error, term()}.
start_client(Name, Options) -> start(client_spec(Name, Options)).

%% @doc Starts a producer for a stream. See {@link millrace_producer}.
-spec start_producer(term(), millrace_producer:options()) -> ok | {error, term()}.
start_producer(Name, Options) -> start(producer_spec(Name, Options)).

%% @doc Starts a consumer of a subscription. See {@link millrace_consumer}.
-spec start_consumer(term(), millrace_consumer:options()) -> ok | {error, term()}.
start_consumer(Name, Options) -> start(consumer_spec(Name, Options)).

start(#{id := Id} = Spec) ->
    try supervisor:start_child(millrace_sup, Spec) of
        {ok, _} -> ok;
        {error, already_present} ->
            _ = supervisor:delete_child(millrace_sup, Id),
            start(Spec);
        {error, {#{code := bad_option} = Failure, _}} -> {error, Failure};
        {error, Reason} -> {error, Reason}
    catch
        exit:{noproc, _} ->
            Detail = <<"the millrace application is not running; call application:ensure_all_started(millrace)">>,
            {error, millrace_client:failure(closed, Detail, no)}
    end.

%% @doc Gracefully stops a client, producer or consumer. Waits for buffered records for as long as the server is
%% unavailable, and for a consumer's handlers for 30 seconds.
-spec stop(term()) -> ok | {error, failure()}.
stop(Name) ->
    case millrace_names:lookup(Name) of
        {_, #{subscription := _}} -> stop(Name, 30000);
        _ -> stop(Name, infinity)
    end.

%% @doc Like {@link stop/1}, with a timeout in milliseconds. Returns an error if a producer could not send all of its
%% records in time. Stopping a client first flushes the producers that use it.
-spec stop(term(), timeout()) -> ok | {error, failure()}.
stop(Name, Timeout) ->
    case millrace_options:argument(timeout, timeout, Timeout) of
        ok ->
            Result = case millrace_names:lookup(Name) of
                {_, #{buffer := _}} -> millrace_producer:stop(Name, Timeout);
                {_, #{subscription := _}} -> millrace_consumer:stop(Name, Timeout);
                {_, #{retry_for := _}} -> millrace_producer:flush_all(millrace_names:producers(Name), Timeout);
                _ -> ok
            end,
            _ = supervisor:terminate_child(millrace_sup, Name),
            _ = supervisor:delete_child(millrace_sup, Name),
            Result;
        Error -> Error
    end.

%% @doc Returns a child specification that runs a client under your own supervisor. List the client before its producers
%% and consumers.
-spec client_spec(term(), millrace_client:options()) -> supervisor:child_spec().
client_spec(Name, Options) ->
    %% Supervisors log the arguments of their children.
    Hidden = case Options of
        #{token := Token} when not is_function(Token) -> hide_token(Token, Options);
        _ -> Options
    end,
    #{id => Name, start => {millrace_client, start_link, [Name, Hidden]}}.

hide_token(Token, Options) ->
    case millrace_token:normalize(Token) of
        {ok, _} -> Options#{token := fun() -> Token end};
        error -> Options#{token := invalid}
    end.

%% @doc Returns a child specification that runs a producer under your own supervisor.
-spec producer_spec(term(), millrace_producer:options()) -> supervisor:child_spec().
producer_spec(Name, Options) ->
    #{id => Name, start => {millrace_producer, start_link, [Name, Options]}, restart => transient,
      shutdown => shutdown(Options)}.

%% @doc Returns a child specification that runs a consumer under your own supervisor.
-spec consumer_spec(term(), millrace_consumer:options()) -> supervisor:child_spec().
consumer_spec(Name, Options) ->
    #{id => Name, start => {millrace_consumer, start_link, [Name, Options]}, restart => transient,
      shutdown => shutdown(Options)}.

shutdown(#{drain := Drain}) when is_integer(Drain), Drain >= 0 -> Drain + 1000;
shutdown(_) -> 5000.

%%% Requests

%% @doc Appends a record or a list of records in one request, and returns when they are durable.
-spec append(term(), binary(), record() | [record()]) -> millrace_producer:result().
append(Client, Stream, Records) -> append(Client, Stream, Records, #{}).

%% @doc Like {@link append/3}, with options. The server always deduplicates the client's automatic retries. Set
%% `idempotency_key' to also deduplicate your own repeated calls, for at least ten minutes and up to a day.
-spec append(term(), binary(), record() | [record()], append_options()) -> millrace_producer:result().
append(Client, Stream, Records, Options) ->
    case check(append, Stream, Options) of
        ok -> send(Client, Stream, Records, Options);
        Error -> Error
    end.

check(Kind, Stream, Options) ->
    case millrace_options:argument(stream, name, Stream) of
        ok -> millrace_options:check(Kind, Options);
        Error -> Error
    end.

send(Client, Stream, Records, Options) ->
    case millrace_record:encode(Records) of
        {ok, _, Text} ->
            Key = case Options of
                #{idempotency_key := Given} -> Given;
                _ -> binary:encode_hex(crypto:strong_rand_bytes(16))
            end,
            Request = #{
                method => <<"POST">>, path => [stream(Stream), <<"/records">>, create_query(Options)],
                headers => [
                    {<<"Content-Type">>, <<"application/vnd.millrace.records+json">>}, {<<"Idempotency-Key">>, Key}
                    | [{<<"Stream-Closed">>, <<"true">>} || maps:get(close, Options, false)]],
                body => [<<"{\"records\":[">>, Text, <<"]}">>]},
            %% The server remembers an idempotency key for at least ten minutes.
            Limits = #{deadline => deadline(Client), deduplicated_for => timer:minutes(9)},
            case millrace_client:request(Client, Request, Limits) of
                {ok, Answer} -> millrace_producer:appended(Answer);
                {error, Failure} -> {error, Failure}
            end;
        {error, Failure} -> {error, Failure}
    end.

create_query(#{create := true}) -> <<"?create=true">>;
create_query(#{create := #{} = Settings}) ->
    Parameters = [{atom_to_binary(Name), Value} || {Name, Value} <- maps:to_list(Settings)],
    [$?, uri_string:compose_query([{<<"create">>, <<"true">>} | Parameters])];
create_query(_) -> <<>>.

%% @doc Closes a stream permanently. Later appends fail with `stream_closed', and readers end after the last record.
-spec close_stream(term(), binary()) -> {ok, map()} | {error, failure()}.
close_stream(Client, Stream) ->
    case millrace_options:argument(stream, name, Stream) of
        ok -> call(Client, post, [stream(Stream), <<":close">>]);
        Error -> Error
    end.

%% @doc Returns the last record with `Key'. If there is none, the error is `record_not_found'.
-spec last_record(term(), binary(), binary()) -> {ok, stored()} | {error, failure()}.
last_record(Client, Stream, Key) ->
    case {millrace_options:argument(stream, name, Stream), millrace_options:argument(key, name, Key)} of
        {ok, ok} ->
            Request = #{method => <<"GET">>, path => [stream(Stream), <<"/keys/">>, uri_string:quote(Key)]},
            decode_record(millrace_client:request(Client, Request, #{deadline => deadline(Client)}));
        {ok, Error} -> Error;
        {Error, _} -> Error
    end.

decode_record({ok, #{body := Body}}) ->
    case millrace_json:decode(Body, millrace_record:level(records, terms)) of
        {ok, #{<<"offset">> := _} = Document} -> {ok, millrace_record:decode(Document)};
        _ -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, no)}
    end;
decode_record(Error) -> Error.

%% @doc Like {@link fold/5} for several streams, including those that are created later. The options are `from',
%% `cursor', `follow' and `values'. With `follow', a list ends when all of its streams are closed. After `{stop, Acc}',
%% the returned cursor misses no event, but can repeat the events of one response.
-spec fold_streams(term(), selection(), fun((event(), Acc) -> {ok | stop, Acc}), Acc, map()) ->
    {ok, Acc, none | binary()} | {error, failure(), Acc, none | binary()}.
fold_streams(Client, Selection, Function, Acc, Options) ->
    millrace_multistream:fold(Client, Selection, Function, Acc, Options).

%% @doc Calls `Function' for each record, in order. `Function' returns `{ok, Acc}' to continue or `{stop, Acc}' to stop.
%% Both a successful result and an error include a cursor. To resume, pass it as the `cursor' option.
-spec fold(term(), binary(), fun((stored(), Acc) -> {ok, Acc} | {stop, Acc}), Acc, millrace_reader:options()) ->
    {ok, Acc, none | binary()} | {error, failure(), Acc, none | binary()}.
fold(Client, Stream, Function, Acc, Options) ->
    case millrace_options:check(reader, Options) of
        %% The first response has a single record, so that a cursor exists after every record.
        ok -> walk(millrace_reader:new(Client, Stream, Options#{first => 1}), Function, Acc);
        {error, Failure} -> {error, Failure, Acc, none}
    end.

walk(Reader, Function, Acc) ->
    case millrace_reader:page(Reader) of
        {ok, Records, Next} ->
            case each(Records, Function, Acc, []) of
                {ok, Changed} -> walk(Next, Function, Changed);
                {stop, Changed, Seen} when length(Seen) =:= length(Records) ->
                    {ok, Changed, millrace_reader:cursor(Next)};
                {stop, Changed, Seen} -> {ok, Changed, millrace_reader:cursor(Reader, Seen)}
            end;
        {done, Next} -> {ok, Acc, millrace_reader:cursor(Next)};
        {error, Failure} -> {error, Failure, Acc, millrace_reader:cursor(Reader)}
    end.

each([], _, Acc, _) -> {ok, Acc};
each([Record | Rest], Function, Acc, Seen) ->
    case Function(Record, Acc) of
        {ok, Changed} -> each(Rest, Function, Changed, [Record | Seen]);
        {stop, Changed} -> {stop, Changed, [Record | Seen]}
    end.

%% @doc Runs a `SELECT' and returns its result. For more than 10,000 rows or 32 MiB, use {@link fold_sql/5}.
-spec sql(term(), unicode:chardata()) -> {ok, sql_result()} | {error, failure()}.
sql(Client, Statement) -> sql(Client, Statement, #{}).

%% @doc Like {@link sql/2}, with options: `sql(here, "SELECT * FROM orders WHERE id = ?", #{params => [7]})'.
-spec sql(term(), unicode:chardata(), sql_options()) -> {ok, sql_result()} | {error, failure()}.
sql(Client, Statement, Options) -> millrace_sql:run(Client, Statement, Options).

%% @doc Streams the result of a `SELECT', and calls `Function' for each row. A function of three arguments also receives
%% the column names. `Function' returns `{ok, Acc}' to continue, or `{stop, Acc}' to cancel the statement, in which case
%% the summary is `stopped'. If the connection breaks, the error is `incomplete_result', because a retry would repeat
%% rows.
-spec fold_sql(term(), unicode:chardata(), Function, Acc, sql_options()) ->
    {ok, Acc, sql_summary() | stopped} | {error, failure(), Acc}
    when Function :: fun((row(), Acc) -> {ok | stop, Acc}) | fun((row(), [binary()], Acc) -> {ok | stop, Acc}).
fold_sql(Client, Statement, Function, Acc, Options) when is_function(Function, 2); is_function(Function, 3) ->
    millrace_sql:fold(Client, Statement, Function, Acc, Options).

%% @doc Creates a stream with settings such as `#{shards => 4}'. Also succeeds if the stream already exists with the
%% same settings.
-spec ensure_stream(term(), binary(), map()) -> {ok, map()} | {error, failure()}.
ensure_stream(Client, Stream, Settings) ->
    case millrace_options:argument(stream, name, Stream) of
        ok -> call(Client, put, stream(Stream), Settings);
        Error -> Error
    end.

%% @doc Creates a subscription with settings such as `#{stream => <<"orders">>, where => <<"total > 100">>}'. Also
%% succeeds if the subscription already exists with the same settings.
-spec ensure_subscription(term(), binary(), map()) -> {ok, map()} | {error, failure()}.
ensure_subscription(Client, Subscription, Settings) ->
    call(Client, put, [<<"/v1/subscriptions/">>, uri_string:quote(Subscription)], Settings).

%% @doc Sends any request of the HTTP API: `call(here, delete, "/v1/streams/orders")'.
-spec call(term(), get | put | post | patch | delete, iodata()) -> {ok, millrace_json:json()} | {error, failure()}.
call(Client, Method, Path) -> call(Client, Method, Path, none).

%% @doc Like {@link call/3}, with a JSON body. The client retries if a response is lost, so the server may receive the
%% request more than once.
-spec call(term(), get | put | post | patch | delete, iodata(), none | millrace_json:json()) ->
    {ok, millrace_json:json()} | {error, failure()}.
call(Client, Method, Path, Document) ->
    Request = #{method => string:uppercase(atom_to_binary(Method)), path => Path},
    Whole = case Document of
        none -> Request;
        _ -> Request#{
            headers => [{<<"Content-Type">>, <<"application/json">>}], body => millrace_json:encode(Document)}
    end,
    case millrace_client:request(Client, Whole, #{deadline => deadline(Client)}) of
        {ok, #{body := <<>>}} -> {ok, null};
        {ok, #{body := Body}} ->
            case millrace_json:decode(Body) of
                {ok, Answer} -> {ok, Answer};
                {error, _} -> {ok, Body}
            end;
        {error, Failure} -> {error, Failure}
    end.

stream(Name) -> <<"/v1/streams/", (uri_string:quote(Name))/binary>>.

%% @private
%% Returns the deadline for all attempts of a request that starts now.
-spec deadline(term()) -> integer().
deadline(Client) ->
    For = case millrace_names:lookup(Client) of
        {_, #{retry_for := Ms}} -> Ms;
        _ -> 0
    end,
    millrace_http:now_ms() + For.

%% @doc Formats an error as human-readable text.
-spec format_error(failure()) -> unicode:chardata().
format_error(#{code := Code, detail := Detail, applied := Applied}) ->
    Effect = case Applied of
        no -> "";
        'maybe' -> " (the request may have taken effect)";
        yes -> " (the request took effect)"
    end,
    io_lib:format("~ts: ~ts~ts", [Code, Detail, Effect]).
