%% @private
%% Supervises the processes that `millrace:start_client/2' and the related functions start. An unreachable server never
%% stops them, so a restart indicates a bug.
-module(millrace_sup).
-behaviour(application).
-behaviour(supervisor).

-export([start/2, prep_stop/1, stop/1, init/1]).

-spec start(application:start_type(), term()) -> {ok, pid()} | {error, term()}.
start(_, _) ->
    case supervisor:start_link({local, ?MODULE}, ?MODULE, []) of
        {ok, Pid} -> {ok, Pid};
        ignore -> {error, ignore};
        {error, Reason} -> {error, Reason}
    end.

%% Stops consumers, whose handlers may append, and then producers, while their clients are still running.
-spec prep_stop(State) -> State.
prep_stop(State) ->
    _ = [supervisor:terminate_child(?MODULE, Name)
         || is_pid(whereis(?MODULE)), Module <- [millrace_consumer, millrace_producer],
            {Name, _, _, Modules} <- supervisor:which_children(?MODULE), Modules =:= [Module]],
    State.

-spec stop(term()) -> ok.
stop(_) -> ok.

-spec init([]) -> {ok, {supervisor:sup_flags(), []}}.
init([]) ->
    ok = millrace_names:make_table(),
    {ok, {#{strategy => one_for_one, intensity => 30, period => 10}, []}}.
