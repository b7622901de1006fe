%% @private
%% Obtains a client's bearer token. A token function cannot crash or block the process that needs the token.
-module(millrace_token).

-export([source/1, fetch/2, normalize/1]).
-export_type([source/0]).

-opaque source() :: none | {fixed | dynamic, fun(() -> term())}.
%% A fixed token is wrapped in a function, so that crash reports do not print it.

-spec source(map()) -> source().
source(#{token := Function}) when is_function(Function) -> {dynamic, Function};
source(#{token := Token}) -> {fixed, fun() -> Token end};
source(_) -> none.

-spec fetch(source(), pos_integer()) -> {ok, none | binary()} | {error, millrace_client:failure()}.
fetch(none, _) -> {ok, none};
fetch({fixed, Function}, _) -> call(Function);
fetch({dynamic, Function}, Timeout) ->
    Caller = self(),
    Tag = make_ref(),
    {Pid, Monitor} = spawn_monitor(fun() -> Caller ! {Tag, call(Function)} end),
    Default = receive
        {'DOWN', Monitor, process, _, _} -> failure("exited, or a process linked to it did", [])
    after Timeout ->
        true = exit(Pid, kill),
        receive {'DOWN', Monitor, process, _, _} -> failure("did not return within ~b ms", [Timeout]) end
    end,
    receive {Tag, Result} -> Result after 0 -> Default end.

%% Messages leave out returned values and the arguments of exceptions, because they can contain secrets.
call(Function) ->
    try normalize(Function()) of
        {ok, Token} -> {ok, Token};
        error -> failure("must return a binary of printable ASCII characters", [])
    catch
        Class:Reason when is_atom(Reason) -> failure("raised ~s:~0tp", [Class, Reason]);
        Class:Reason when is_atom(element(1, Reason)) -> failure("raised ~s:{~0tp, ...}", [Class, element(1, Reason)]);
        Class:_ -> failure("raised an exception of class ~s", [Class])
    end.

failure(Format, Arguments) ->
    Failure = millrace_client:failure(token_unavailable, "the token function " ++ Format, Arguments, no),
    {error, Failure#{retryable := true}}.

%% @doc Removes surrounding white space, such as the line break at the end of a file. An empty token means no token.
-spec normalize(term()) -> {ok, none | binary()} | error.
normalize(none) -> {ok, none};
normalize(Token) ->
    try string:trim(iolist_to_binary(Token)) of
        <<>> -> {ok, none};
        Text ->
            case [C || <<C>> <= Text, C < 32 orelse C > 126] of
                [] -> {ok, Text};
                _ -> error
            end
    catch
        error:_ -> error
    end.
