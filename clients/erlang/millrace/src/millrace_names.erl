%% @private
%% A process registry whose names are arbitrary terms, so that creating producers dynamically cannot exhaust the atom
%% table. Each name has metadata that callers can read without calling the process.
-module(millrace_names).

-export([make_table/0, register_name/2, unregister_name/1, whereis_name/1, send/2, publish/2, lookup/1, call/3]).
-export([producers/1]).

-spec make_table() -> ok.
make_table() ->
    ?MODULE = ets:new(?MODULE, [named_table, public, {read_concurrency, true}]),
    ok.

-spec register_name(term(), pid()) -> yes | no.
register_name(Name, Pid) ->
    case ets:insert_new(?MODULE, {Name, Pid, none}) of
        true -> yes;
        false ->
            case ets:lookup(?MODULE, Name) of
                [{Name, Pid, _}] -> yes;
                [{Name, Other, _} = Entry] ->
                    %% A killed process leaves its name registered.
                    case is_process_alive(Other) of
                        true -> no;
                        false ->
                            true = ets:delete_object(?MODULE, Entry),
                            register_name(Name, Pid)
                    end;
                [] -> register_name(Name, Pid)
            end
    end.

-spec unregister_name(term()) -> ok.
unregister_name(Name) ->
    try ets:delete(?MODULE, Name) of
        true -> ok
    catch
        error:badarg -> ok % the application has stopped
    end.

-spec whereis_name(term()) -> pid() | undefined.
whereis_name(Name) ->
    case lookup(Name) of
        {Pid, _} -> Pid;
        undefined -> undefined
    end.

-spec send(term(), term()) -> pid().
send(Name, Message) ->
    case whereis_name(Name) of
        undefined -> exit({badarg, {Name, Message}});
        Pid ->
            Pid ! Message,
            Pid
    end.

%% @doc Sets the metadata of a name. The registered process calls this function.
-spec publish(term(), term()) -> ok.
publish(Name, Facts) ->
    true = ets:insert(?MODULE, {Name, self(), Facts}),
    ok.

-spec lookup(term()) -> {pid(), term()} | undefined.
lookup(Name) ->
    try ets:lookup(?MODULE, Name) of
        [{_, Pid, Facts}] -> {Pid, Facts};
        [] -> undefined
    catch
        error:badarg -> undefined % the application is not running
    end.

%% @doc Returns the names of the producers that use a client.
-spec producers(term()) -> [term()].
producers(Client) -> [Name || {Name, _, #{buffer := _, client := Used}} <- ets:tab2list(?MODULE), Used =:= Client].

%% @doc Calls the registered process, which enforces the timeout itself.
-spec call(term(), term(), timeout()) -> {ok, term()} | down.
call(Name, Question, Timeout) ->
    case whereis_name(Name) of
        undefined -> down;
        Pid ->
            try {ok, gen_server:call(Pid, Question, Timeout)}
            catch
                exit:_ -> down
            end
    end.
