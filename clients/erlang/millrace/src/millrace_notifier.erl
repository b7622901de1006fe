%% @private
%% Reports the results of a producer's records. Callbacks run in a separate process, so they can call the producer, and
%% one that crashes, or is linked to a process that exits, does not affect the others.
-module(millrace_notifier).

-export([notify/2]).

%% @doc Sends the result to the processes in `Targets', and starts calling the functions. Returns a monitor that fires
%% when all functions have been called, or `none' if there are no functions.
-spec notify([millrace_producer:notify()], millrace_producer:result()) -> none | reference().
notify(Targets, Result) ->
    lists:foreach(fun
        ({To, Tag}) -> send(To, {millrace, Tag, Result});
        (_) -> ok
    end, Targets),
    case [Function || Function <- Targets, is_function(Function)] of
        [] -> none;
        Functions -> element(2, spawn_monitor(fun() -> supervise(Functions, Result) end))
    end.

send(To, Message) ->
    try To ! Message of
        _ -> ok
    catch
        error:badarg -> log("no process is registered as ~0tp to receive a result", [To])
    end.

supervise([], _) -> ok;
supervise(Functions, Result) ->
    Started = counters:new(1, []),
    {_, Monitor} = spawn_monitor(fun() ->
        lists:foreach(fun(Function) ->
            ok = counters:add(Started, 1, 1),
            call(Function, Result)
        end, Functions)
    end),
    receive
        {'DOWN', Monitor, process, _, Reason} ->
            _ = [log("the process of a result callback exited: ~0tp", [Reason]) || Reason =/= normal],
            supervise(lists:nthtail(counters:get(Started, 1), Functions), Result)
    end.

call(Function, Result) ->
    try Function(Result)
    catch
        Class:Reason:Stack -> log("a result callback failed: ~0tp", [{Class, Reason, Stack}])
    end.

log(Format, Arguments) -> logger:error("millrace: " ++ Format, Arguments, #{application => millrace}).
