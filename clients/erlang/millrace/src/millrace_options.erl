%% @private
%% Validates options and arguments in the caller's process, so that a mistake is an error and not a later crash.
-module(millrace_options).

-export([check/2, argument/3]).

-define(MS_MAX, 4294967295).

%% @doc Checks that the required options are present, and that every option is known and valid.
%% The options of other kinds are ignored, because a program may pass one map to several functions. A filter is
%% never ignored.
-spec check(client | producer | consumer | reader | multistream | append | sql | resume | force | row | rows
            | follow, term()) ->
    ok | {error, millrace_client:failure()}.
check(Kind, Options) when is_map(Options) ->
    {Required, Types} = schema(Kind),
    Known = maps:keys(Types) ++ [
        Name || Any <- [client, producer, consumer, reader, append], Name <- maps:keys(element(2, schema(Any))),
                Name =/= where, Name =/= select, Name =/= close, Name =/= create, Kind =/= multistream],
    case {maps:keys(maps:without(Known, Options)), Required -- maps:keys(Options)} of
        {[Unknown | _], _} ->
            failure(Unknown, "unknown ~s option ~0tP; the options are ~0tp",
                    [Kind, Unknown, 5, lists:sort(maps:keys(Types))]);
        {[], [Missing | _]} ->
            failure(Missing, "the ~s option ~s is required and must be ~ts",
                    [Kind, Missing, describe(map_get(Missing, Types))]);
        {[], []} ->
            Own = maps:with(maps:keys(Types), Options),
            Results = [argument(Name, map_get(Name, Types), Value) || {Name, Value} <- maps:to_list(Own)],
            hd([Result || Result <- Results, Result =/= ok] ++ [ok])
    end;
check(Kind, _) -> failure(options, "the ~s options must be a map", [Kind]).

-spec argument(atom(), term(), term()) -> ok | {error, millrace_client:failure()}.
argument(Name, Type, Value) ->
    IsValid = try is_valid(Type, Value) catch error:_ -> false end,
    if
        IsValid -> ok;
        %% These values can contain secrets.
        Name =:= token; Name =:= tls; Name =:= urls; Name =:= handler; Name =:= params ->
            failure(Name, "~s must be ~ts", [Name, describe(Type)]);
        true -> failure(Name, "~s must be ~ts, not ~0tP", [Name, describe(Type), Value, 10])
    end.

failure(Name, Format, Arguments) ->
    Failure = millrace_client:failure(bad_option, Format, Arguments, no),
    {error, Failure#{option => Name}}.

schema(client) ->
    {[urls], #{
        urls => urls, token => token, timeout => {ms, 1}, retry_for => {ms, 0}, tls => tls,
        pool_size => {integer, 1, 1000000}}};
schema(producer) ->
    {[client, stream], #{
        client => any, stream => name, batch_records => {integer, 1, 10000}, batch_bytes => {integer, 1, 4000000},
        batch_age => {ms, 0}, buffer_bytes => {integer, 1, 1 bsl 60}, give_up_after => timeout,
        compression => {one_of, [none, gzip]}, producer_id => header, drain => {ms, 0}}};
schema(consumer) ->
    {[client, subscription, handler], #{
        client => any, subscription => name, handler => handler, parallel => {integer, 1, 100000},
        prefetch => {either, {one_of, [auto]}, {integer, 1, 10000}}, ordering => {one_of, [key, shard, none]},
        handler_timeout => timeout, values => {one_of, [terms, json]}, consumer => {either, name, atom},
        drain => {ms, 0}, where => text, select => text}};
schema(reader) ->
    {[], #{
        from => position, cursor => {either, name, {one_of, [none]}}, shard => {integer, 0, 1023}, key => text,
        follow => {one_of, [true, false]}, gaps => {either, {one_of, [stop, skip]}, function},
        values => {one_of, [terms, json]}, page => {integer, 1, 10000}, first => {integer, 1, 10000},
        where => text, select => text, on_skipped => function, on_warning => function}};
schema(multistream) -> {[], maps:with([from, cursor, follow, values], element(2, schema(reader)))};
schema(sql) -> {[], #{params => params, timeout => {ms, 1}, fresh => {one_of, [true, false]}}};
schema(force) -> {[], #{force => {one_of, [true, false]}}};
schema(resume) -> {[], #{skip => {one_of, [true, false]}}};
schema(row) -> {[], #{fresh => {one_of, [true, false]}}};
schema(rows) -> {[], #{fresh => {one_of, [true, false]}, page => {integer, 1, 1000}}};
schema(follow) -> {[], #{cursor => {either, name, {one_of, [none]}}, page => {integer, 1, 1000}}};
schema(append) ->
    {[], #{idempotency_key => header, close => {one_of, [true, false]}, create => create}}.

is_valid(any, _) -> true;
is_valid(atom, Value) -> is_atom(Value);
is_valid(function, Value) -> is_function(Value, 1);
is_valid({integer, Low, High}, Value) -> is_integer(Value) andalso Value >= Low andalso Value =< High;
is_valid({ms, Low}, Value) -> is_valid({integer, Low, ?MS_MAX}, Value);
is_valid(timeout, Value) -> Value =:= infinity orelse is_valid({ms, 0}, Value);
is_valid({one_of, Values}, Value) -> lists:member(Value, Values);
is_valid({either, First, Second}, Value) -> is_valid(First, Value) orelse is_valid(Second, Value);
is_valid(text, Value) -> is_binary(unicode:characters_to_binary(Value));
is_valid(name, Value) -> is_binary(Value) andalso Value =/= <<>> andalso is_valid(text, Value);
is_valid(header, Value) ->
    iolist_size(Value) > 0 andalso [C || <<C>> <= iolist_to_binary(Value), C < 32 orelse C =:= 127] =:= [];
is_valid(position, Value) ->
    lists:member(Value, [earliest, tail]) orelse is_integer(Value) orelse is_valid(text, Value);
is_valid(selection, {prefix, Prefix}) -> is_valid(text, Prefix);
is_valid(selection, Names) -> Names =/= [] andalso lists:all(fun(Name) -> is_valid(name, Name) end, Names);
is_valid(create, Value) ->
    is_boolean(Value) orelse lists:all(fun({Name, Text}) ->
        lists:member(Name, [idle_ttl, expires_at, close_after, content_type]) andalso is_valid(name, Text)
    end, maps:to_list(Value));
is_valid(params, Values) -> (is_map(Values) orelse is_list(Values)) andalso millrace_json:encode(Values, 1) =/= [];
is_valid(urls, Urls) -> Urls =/= [] andalso lists:all(fun(Url) -> millrace_http:address(Url) =/= error end, Urls);
is_valid(token, Token) -> is_function(Token, 0) orelse millrace_token:normalize(Token) =/= error;
is_valid(tls, Options) -> lists:all(fun(Option) -> is_tuple(Option) orelse is_atom(Option) end, Options);
is_valid(notify, {To, _}) -> is_pid(To) orelse is_atom(To) orelse is_reference(To) orelse tuple_size(To) =:= 2;
is_valid(notify, Notify) -> Notify =:= none orelse is_function(Notify, 1);
is_valid(handler, Function) when is_function(Function) -> is_function(Function, 1);
is_valid(handler, {Module, _}) -> is_atom(Module) andalso is_valid(handler, Module);
is_valid(handler, Module) ->
    code:ensure_loaded(Module) =:= {module, Module} andalso erlang:function_exported(Module, handle_message, 2).

describe(selection) -> "a list of stream names as binaries, or {prefix, Text}";
describe(create) ->
    "true, false, or a map with binaries for idle_ttl, expires_at, close_after or content_type";
describe(any) -> "the name of a client";
describe(atom) -> "an atom";
describe(function) -> "a function of one argument";
describe({integer, Low, High}) -> io_lib:format("an integer from ~b to ~b", [Low, High]);
describe({ms, Low}) -> [describe({integer, Low, ?MS_MAX}), " (milliseconds)"];
describe(timeout) -> ["infinity or ", describe({ms, 0})];
describe({one_of, Values}) -> lists:join(" or ", [atom_to_list(Value) || Value <- Values]);
describe({either, First, Second}) -> [describe(First), " or ", describe(Second)];
describe(text) -> "a UTF-8 binary";
describe(name) -> "a non-empty UTF-8 binary";
describe(header) -> "a non-empty binary without control characters";
describe(position) -> "earliest, tail, an integer, or a time such as <<\"@2026-01-01T00:00:00Z\">>";
describe(params) -> "a map (for :name) or a list (for ?) of JSON values, with binaries for text";
describe(urls) -> "a non-empty list of URLs without credentials, such as [\"http://localhost:8420\"]";
describe(token) -> "a binary of printable ASCII characters, or a function without arguments that returns one";
describe(tls) -> "a list of options for ssl:connect/3";
describe(notify) -> "none, {Pid, Tag} or a function of one argument";
describe(handler) -> "a function of one argument, or Module or {Module, Args} where Module exports handle_message/2".
