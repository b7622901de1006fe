%% @doc A consumer that pulls messages from a subscription (consumer group), passes them to a handler, and settles them.
%%
%% ```
%% -module(parcels).
%% -behaviour(millrace_consumer).
%% -export([handle_message/2]).
%%
%% handle_message(#{value := #{<<"item">> := Item}}, _) ->
%%     ok = send_parcel(Item),
%%     ack.
%% '''
%%
%% Up to `parallel' handlers run concurrently, within the subscription's ordering. By default, messages with the same
%% key are handled in order, each after the previous one is settled. The consumer extends the lease of every message
%% that it holds. If a handler crashes, its message is redelivered.
%%
%% Server errors never stop a consumer. If the subscription does not exist or access is denied, the consumer retries
%% periodically. {@link stop/2} lets running handlers finish and releases all other messages at once. The consumer exits
%% normally when its stream is closed and all records are settled.
-module(millrace_consumer).
-behaviour(gen_server).

-export([settle/2, stop/2]).
-export([start_link/2]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2, terminate/2]).
-export_type([options/0, message/0, verdict/0]).

-type message() :: #{
    id := {pid(), binary()}, delivery := pos_integer(), shard := non_neg_integer(), offset := non_neg_integer(),
    timestamp := binary(), key := binary() | undefined, headers := #{binary() => binary()}, value := millrace:value()}.
%% A record together with its delivery count. `delivery' is 1 for the first delivery.

-type verdict() :: ack | nak | {nak, After :: non_neg_integer()} | {term, Reason :: binary()} | later.
%% The result of a handler.
%% <ul>
%% <li>`ack' acknowledges the message.</li>
%% <li>`nak' requests redelivery after the subscription's `backoff', and `{nak, After}' after `After' milliseconds.</li>
%% <li>`{term, Reason}' rejects the message permanently, and the server dead-letters it.</li>
%% <li>`later' leaves the message unsettled until you call {@link settle/2}. Later messages with the same key wait until
%% then.</li>
%% </ul>

-callback init(Args :: term()) -> {ok, Context :: term()}.
%% Called once, before the first message. If the module does not export `init/1', the context is `Args'.
-callback handle_message(message(), Context :: term()) -> verdict().
-optional_callbacks([init/1]).

-type options() :: #{
    client := term(),
    subscription := binary(),
    handler := module() | {module(), Args :: term()} | fun((message()) -> verdict()),
    parallel => pos_integer(),
    prefetch => auto | 1..10000,
    ordering => key | shard | none,
    handler_timeout => pos_integer() | infinity,
    values => terms | json,
    consumer => binary(),
    where => unicode:chardata(),
    select => unicode:chardata(),
    drain => non_neg_integer()}.
%% The options of a consumer. Times are in milliseconds, and defaults are in parentheses.
%% <ul>
%% <li>`parallel' (1): the number of concurrent handlers.</li>
%% <li>`prefetch' (`auto'): the maximum number of unsettled messages to hold. `auto' adapts to the processing rate.</li>
%% <li>`ordering': not needed, because the consumer uses the subscription's ordering. A stricter value further
%% limits which messages are handled concurrently.</li>
%% <li>`handler_timeout' (10 minutes): a handler that runs longer is killed, and its message is redelivered.</li>
%% <li>`values' (`terms'): with `json', values are passed undecoded, as `{json, Text}'.</li>
%% <li>`consumer': the name shown in the subscription's list of consumers.</li>
%% <li>`where', `select': the filter that the subscription must have. All consumers share the filter that was passed to
%% {@link millrace:ensure_subscription/3}. While its text differs, the consumer logs `filter_mismatch' and does not
%% start pulling.</li>
%% <li>`drain' (4 s): how long running handlers have to finish when the supervisor stops the consumer.</li>
%% </ul>

-record(held, {
    line :: term(), offset :: non_neg_integer(), state = waiting :: waiting | begun | later, since :: integer(),
    due :: integer(), until :: integer()}).

-record(state, {
    name :: term(), client :: term(), path :: binary(), settings :: map(), facts :: map(),
    handler :: fun((message()) -> verdict()),
    puller :: pid(), is_pulling = false :: boolean(), connection = none :: none | millrace_http:connection(),
    is_off :: atomics:atomics_ref(), prefetch :: pos_integer(), taken :: integer(),
    span = 30000 :: pos_integer(), ordering = key :: key | shard | none,
    held = #{} :: #{binary() => #held{}},
    %% The waiting messages, by key. A key with a message in progress has an entry, which may be empty.
    lines = #{} :: #{term() => queue:queue(message())},
    ready = queue:new() :: queue:queue(term()),
    %% A busy worker's messages, and its progress with each, which outlives the worker.
    idle :: [pid()], busy = #{} :: #{pid() => {[message()], atomics:atomics_ref()}},
    at_once = 1 :: pos_integer(),
    settler :: pid(), settling = [] :: [term()], unsent = {0, [], [], [], []} :: tuple(),
    timer = none :: none | reference(),
    problem = none :: none | atom() | binary(),
    stoppers = none :: none | [gen_server:from()]}).

-define(JSON, {<<"Content-Type">>, <<"application/json">>}).
-define(WAIT_MS, 20000).
-define(LOG_METADATA, #{application => millrace}).
-define(TICK_MS, 250).
-define(NO_TIME_US, 200).
-define(AT_ONCE_MAX, 32).
-define(SETTLE_MS, 5).
-define(SETTLED_MAX, 10000).
-define(SETTLED_SOON, 1000).
-define(PREFETCH_MAX, 1000).
-define(HANG_UP_MS, 1000).
-define(PROBLEM_MAX_MS, 30000).
-define(NOT_STARTED, 0).
-define(STARTED, 1).
-define(ACKED, 2).
-define(NAK_DELAY_MAX_MS, 604800000).
-define(REASON_CHARACTERS_MAX, 255).
-define(REASON_DEPTH_MAX, 64).
-define(EXTENSION_MAX_MS, 43200000).

%%% Public API

%% @doc Settles a message immediately, and returns when the settlement is durable. The handler's return value is then
%% ignored. Returns `stale' if the delivery had already ended because the lease expired or the server restarted. In that
%% case the message is redelivered, possibly to another consumer.
-spec settle(message(), verdict()) -> ok | stale | {error, millrace:failure()}.
settle(#{id := {Pid, Id}}, Verdict) ->
    case checked(Verdict) of
        Invalid when Invalid =:= error; Invalid =:= later ->
            Format = "expected ack, nak, {nak, Milliseconds} with at most 7 days, or {term, Binary}, not ~0tP",
            {error, millrace_client:failure(bad_option, Format, [Verdict, 5], no)};
        Valid ->
            try gen_server:call(Pid, {settle, Id, Valid}, infinity)
            catch
                exit:_ -> {error, millrace_client:failure(closed, <<"the consumer has exited">>, 'maybe')}
            end
    end.

%% The server rejects a whole settlement request if one entry is invalid.
checked(Verdict) when Verdict =:= ack; Verdict =:= nak; Verdict =:= later -> Verdict;
checked({nak, After}) when is_integer(After), After >= 0, After =< ?NAK_DELAY_MAX_MS -> {nak, After};
checked({term, Reason}) when is_binary(Reason) -> {term, settlement_reason(Reason)};
checked({term, Reason}) when is_list(Reason) ->
    try checked({term, unicode:characters_to_binary(Reason)})
    catch
        error:badarg -> error
    end;
checked(_) -> error.

%% Returns the reason of a `nak' or `term' as valid UTF-8 within the server's limit.
settlement_reason(Reason) ->
    Characters = case unicode:characters_to_list(Reason) of
        Text when is_list(Text) -> Text;
        _ -> binary_to_list(Reason) % read as Latin-1
    end,
    unicode:characters_to_binary(lists:sublist(Characters, ?REASON_CHARACTERS_MAX)).

%% @doc Stops the consumer within `Timeout' milliseconds. The consumer stops pulling, lets running handlers finish, and
%% releases all other messages for redelivery.
-spec stop(term(), timeout()) -> ok | {error, millrace:failure()}.
stop(Name, Timeout) ->
    Valid = millrace_options:argument(timeout, timeout, Timeout),
    case Valid =:= ok andalso millrace_names:call(Name, {stop, Timeout}, infinity) of
        false -> Valid;
        {ok, Result} -> Result;
        down -> {error, millrace_client:failure(closed, <<"no consumer with this name is running">>, no)}
    end.

%%% The process

%% @private
-spec start_link(term(), options()) -> gen_server:start_ret().
start_link(Name, Options) ->
    case millrace_options:check(consumer, Options) of
        ok ->
            gen_server:start_link({via, millrace_names, Name}, ?MODULE, {Name, Options}, [
                {spawn_opt, [{fullsweep_after, 20}]}]);
        Error -> Error
    end.

%% @private
-spec init({term(), options()}) -> {ok, #state{}} | {stop, term()}.
init({Name, #{client := Client, subscription := Subscription, handler := Handler} = Options}) ->
    _ = process_flag(trap_exit, true),
    Settings = maps:merge(#{
        parallel => 1, prefetch => auto, ordering => none, handler_timeout => 600000, values => terms, drain => 4000
    }, Options),
    Function = handler(Handler),
    Path = <<"/v1/subscriptions/", (uri_string:quote(Subscription))/binary>>,
    Off = atomics:new(1, []),
    Server = self(),
    #{parallel := Parallel, prefetch := Prefetch} = Settings,
    Fields = [[<<"\"consumer\":">>, millrace_json:encode(Consumer), $,] || #{consumer := Consumer} <- [Options]],
    ok = millrace_names:publish(Name, #{subscription => Subscription}),
    _ = erlang:send_after(?TICK_MS, self(), tick),
    State = #state{
        name = Name, client = Client, path = Path, settings = Settings, handler = Function, is_off = Off,
        facts = #{consumer => Name, subscription => Subscription},
        prefetch = case Prefetch of
            auto -> max(8, 2 * Parallel);
            _ -> Prefetch
        end,
        taken = millrace_http:now_ms(),
        puller = spawn_link(fun() -> pull(Server, Client, Path, Fields, Settings, Off, unknown) end),
        settler = spawn_link(fun() -> settle_all(Server, Client, Path) end),
        idle = [spawn_link(fun() -> work(Server, Function) end) || _ <- lists:seq(1, Parallel)]},
    {ok, demand(State)}.

handler(Function) when is_function(Function, 1) -> Function;
handler({Module, Args}) ->
    {module, Module} = code:ensure_loaded(Module),
    Context = case erlang:function_exported(Module, init, 1) of
        true ->
            {ok, Made} = Module:init(Args),
            Made;
        false -> Args
    end,
    fun(Message) -> Module:handle_message(Message, Context) end;
handler(Module) when is_atom(Module) -> handler({Module, []}).

%%% Handlers

work(Server, Function) ->
    receive
        {work, Messages, Progress} ->
            Server ! {worked, self(), [begin
                ok = atomics:put(Progress, Index, ?STARTED),
                {_, Verdict, _} = Result = handle(Message, Function),
                _ = [atomics:put(Progress, Index, ?ACKED) || Verdict =:= ack],
                Result
            end || {Index, Message} <- lists:enumerate(Messages)]},
            work(Server, Function);
        {Server, stop} -> ok
    end.

handle(#{id := {_, Id}} = Message, Function) ->
    Began = erlang:monotonic_time(),
    Verdict = try Function(Message) of
        Returned ->
            case checked(Returned) of
                error ->
                    log_failure({bad_verdict, Returned}, Message),
                    crashed(bad_verdict, Returned);
                Valid -> Valid
            end
    catch
        Class:Reason:Stack ->
            log_failure({Class, Reason, Stack}, Message),
            crashed(Class, Reason)
    end,
    {Id, Verdict, erlang:monotonic_time() - Began}.

%% The value may be a secret.
log_failure(Why, #{shard := Shard, offset := Offset, delivery := Delivery}) ->
    logger:error("millrace: the handler failed at offset ~b of shard ~b (delivery ~b) and will be retried: ~0tp",
                 [Offset, Shard, Delivery, Why], ?LOG_METADATA).

%% Returns the outcome of a failed handler, with a one-line reason. The depth and size are limited while formatting,
%% because an exception can contain the whole message.
crashed(Class, Reason) ->
    Arguments = [Class, without_stack(Reason), ?REASON_DEPTH_MAX],
    Text = io_lib:format("~s: ~0tP", Arguments, [{chars_limit, ?REASON_CHARACTERS_MAX}]),
    {crash, settlement_reason(unicode:characters_to_binary(Text))}.

%% The exit reason of a crashed process has a stack trace, and a failed call to that process wraps the exit reason.
without_stack({Reason, [{Module, Name, _, Location} | _]}) when is_atom(Module), is_atom(Name), is_list(Location) ->
    Reason;
without_stack({Reason, {_, _, Arguments} = Call}) when is_list(Arguments) -> {without_stack(Reason), Call};
without_stack(Reason) -> Reason.

%%% Receiving messages

%% Reads the subscription's ordering before the first pull, and again after an error, because the subscription may have
%% been recreated.
pull(Server, Client, Path, Fields, #{values := Values} = Settings, Off, Ordering) ->
    receive
        {pull, Count} ->
            Request = #{
                method => <<"POST">>, path => [Path, <<":pull">>], headers => [?JSON],
                body => [
                    ${, Fields, <<"\"max_messages\":">>, integer_to_binary(Count), <<",\"wait\":\"">>,
                    millrace_record:duration(?WAIT_MS), <<"\"}">>]},
            Options = #{kind => own, token_failure => fail, cancelled => fun() -> atomics:get(Off, 1) =:= 1 end},
            Result = guarded(fun() ->
                case Ordering =:= known orelse read_subscription(Server, Client, Path, Settings, Options) of
                    true ->
                        pulled(millrace_client:request(Client, Request, Options#{
                            wait => ?WAIT_MS, on_connection => fun(Connection) -> Server ! {pulls_on, Connection} end
                        }), Server, Values);
                    Error -> Error
                end
            end),
            Server ! {pulled, Result},
            pull(Server, Client, Path, Fields, Settings, Off, case Result of
                {error, _} -> unknown;
                _ -> known
            end)
    end.

read_subscription(Server, Client, Path, Settings, Options) ->
    case millrace_client:request(Client, #{method => <<"GET">>, path => Path}, Options) of
        {ok, #{body := Body}} ->
            {ok, #{<<"ordering">> := Text} = Subscription} = millrace_json:decode(Body),
            Server ! {ordering, map_get(Text, #{<<"key">> => key, <<"shard">> => shard, <<"none">> => none})},
            check_filter(maps:to_list(maps:with([where, select], Settings)), Subscription);
        Error -> Error
    end.

check_filter([], _) -> true;
check_filter([{Clause, Text} | Rest], Subscription) ->
    Required = unicode:characters_to_binary(Text),
    case maps:get(atom_to_binary(Clause), Subscription, none) of
        Required -> check_filter(Rest, Subscription);
        Actual ->
            Format = "the consumer requires ~s ~0tp, but the subscription has ~0tp; create one with this filter",
            {error, millrace_client:failure(filter_mismatch, Format, [Clause, Required, Actual], no)}
    end.

%% Turns an unexpected response into an error. A crash would restart the consumer until its supervisor gives up.
guarded(Request) ->
    try Request()
    catch
        Class:_:Stack ->
            Location = [{Module, Function} || {Module, Function, _, _} <- lists:sublist(Stack, 1)],
            Format = "cannot process the response (~s in ~0tp); check that the URL belongs to a Millrace server",
            {error, millrace_client:failure(unexpected_answer, Format, [Class, Location], 'maybe')}
    end.

pulled({error, Failure}, _, _) -> {error, Failure};
pulled({ok, #{body := Body, headers := Headers}}, Server, Values) ->
    case millrace_json:decode(Body, millrace_record:level(messages, Values)) of
        {ok, #{<<"messages">> := [], <<"closed">> := true}} -> closed;
        {ok, #{<<"messages">> := Documents} = Page} ->
            Messages = [
                (millrace_record:decode(Record))#{id => {Server, Id}, delivery => Delivery}
                || #{<<"ack_id">> := Id, <<"delivery">> := Delivery, <<"record">> := Record} <- Documents],
            Backlog = case Page of
                #{<<"backlog">> := #{<<"records">> := Count}} -> binary_to_integer(Count);
                _ -> 0
            end,
            {ok, Messages, span(Documents, Headers), Backlog};
        _ -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, 'maybe')}
    end.

%% Returns a lower bound for the lease duration. Uses only the server's clock, whose Date header has whole seconds.
span([#{<<"deadline">> := Deadline} | _], #{<<"date">> := Date}) ->
    try calendar:rfc3339_to_system_time(binary_to_list(Deadline), [{unit, millisecond}]) - date(Date) of
        Ms -> max(0, Ms - 1000)
    catch
        error:_ -> unknown
    end;
span(_, _) -> unknown.

date(<<_:4/binary, " ", Day:2/binary, " ", Month:3/binary, " ", Year:4/binary, " ", H:2/binary, ":", M:2/binary, ":",
       S:2/binary, " GMT">>) ->
    {Place, 3} = binary:match(<<"JanFebMarAprMayJunJulAugSepOctNovDec">>, Month),
    Date = {binary_to_integer(Year), Place div 3 + 1, binary_to_integer(Day)},
    Time = {binary_to_integer(H), binary_to_integer(M), binary_to_integer(S)},
    (calendar:datetime_to_gregorian_seconds({Date, Time}) - 62167219200) * 1000.

demand(#state{is_pulling = false, stoppers = none, held = Held, prefetch = Prefetch} = State)
  when map_size(Held) * 2 =< Prefetch ->
    Adapted = adapt(State),
    State#state.puller ! {pull, max(1, Adapted#state.prefetch - map_size(Held))},
    Adapted#state{is_pulling = true};
demand(State) -> State.

%% Adapts the prefetch to the processing rate, so that other consumers are not starved.
adapt(#state{settings = #{prefetch := auto, parallel := Parallel}, prefetch = Prefetch} = State) ->
    case millrace_http:now_ms() - State#state.taken of
        Quick when Quick < 250 -> State#state{prefetch = min(Prefetch * 2, max(?PREFETCH_MAX, 2 * Parallel))};
        Slow when Slow > 1000 -> State#state{prefetch = max(Prefetch div 2, 2 * Parallel)};
        _ -> State
    end;
adapt(State) -> State.

take(#{id := {_, Id}, offset := Offset} = Message, Now, Lasts, State) ->
    #state{lines = Lines, held = Held, ready = Ready, ordering = Ordering} = State,
    Line = case {Ordering, Message} of
        {key, #{key := undefined}} -> Id;
        {key, #{key := Key, shard := Shard}} -> {Shard, Key};
        {shard, #{shard := Shard}} -> Shard;
        {none, _} -> Id
    end,
    Due = case Lasts < 1000 of
        true -> Now;
        false -> Now + Lasts div 2
    end,
    Known = Held#{Id => #held{line = Line, offset = Offset, since = Now, due = Due, until = Now + max(Lasts, 100)}},
    case Lines of
        #{Line := Waiting} ->
            %% If the server redelivers a key, as after a restart, its earlier deliveries from this offset on are stale.
            Before = queue:filter(fun(#{offset := Other}) -> Other < Offset end, Waiting),
            Over = [Other || #{id := {_, Other}, offset := At} <- queue:to_list(Waiting), At >= Offset],
            State#state{held = maps:without(Over, Known), lines = Lines#{Line := queue:in(Message, Before)}};
        _ ->
            State#state{held = Known, lines = Lines#{Line => queue:from_list([Message])}, ready = queue:in(Line, Ready)}
    end.

%% Assigns one message to each idle worker, or several with different keys if the handler is fast.
assign(#state{idle = [Worker | Idle], at_once = Count} = State) ->
    case pick(Count, [], State) of
        {[], Next} -> Next;
        {Messages, Next} ->
            Progress = atomics:new(length(Messages), []),
            Worker ! {work, Messages, Progress},
            assign(Next#state{idle = Idle, busy = (Next#state.busy)#{Worker => {Messages, Progress}}})
    end;
assign(State) -> State.

pick(0, Picked, State) -> {lists:reverse(Picked), State};
pick(Count, Picked, #state{ready = Ready, lines = Lines, held = Held} = State) ->
    case queue:out(Ready) of
        {{value, Line}, Rest} ->
            case queue:out(map_get(Line, Lines)) of
                {{value, #{id := {_, Id}} = Message}, Left} ->
                    Next = State#state{ready = Rest, lines = Lines#{Line := Left}},
                    case Held of
                        #{Id := One} ->
                            Begun = One#held{state = begun, since = millrace_http:now_ms()},
                            pick(Count - 1, [Message | Picked], Next#state{held = Held#{Id := Begun}});
                        _ -> pick(Count, Picked, end_turn(Line, Next))
                    end;
                {empty, _} -> pick(Count, Picked, end_turn(Line, State#state{ready = Rest}))
            end;
        {empty, _} -> {lists:reverse(Picked), State}
    end.

%% Allows the next message of the key to start.
end_turn(Line, #state{lines = Lines, ready = Ready} = State) ->
    case Lines of
        #{Line := Waiting} ->
            case queue:is_empty(Waiting) of
                true -> State#state{lines = maps:remove(Line, Lines)};
                false -> State#state{ready = queue:in(Line, Ready)}
            end;
        _ -> State
    end.

%%% Settling

%% Records the outcome of a message, if it is still held.
conclude(Id, Verdict, Who, #state{held = Held} = State) ->
    case maps:take(Id, Held) of
        {#held{line = Line, state = Stage}, Left} ->
            Noted = say(Id, Verdict, Who, State#state{held = Left}),
            Cleared = case is_failure(Verdict) of
                true -> forget(Line, Noted);
                false -> Noted
            end,
            case Stage of
                waiting -> Cleared;
                _ -> end_turn(Line, Cleared)
            end;
        error when Who =/= none -> say(Id, Verdict, Who, State); % the server reports it as stale
        error -> State
    end.

is_failure(ack) -> false;
is_failure({term, _}) -> false;
is_failure(_) -> true.

%% The server redelivers a failed message together with the later messages of its key.
forget(Line, #state{lines = Lines, held = Held} = State) ->
    case Lines of
        #{Line := Waiting} ->
            Ids = [Id || #{id := {_, Id}} <- queue:to_list(Waiting)],
            State#state{held = maps:without(Ids, Held), lines = Lines#{Line := queue:new()}};
        _ -> State
    end.

%% The server returns results in this order: ack, nak, extend, term.
say(Id, Verdict, Who, #state{unsent = {Count, Acks, Naks, Extensions, Terms}} = State) ->
    State#state{unsent = case Verdict of
        ack -> {Count + 1, [{Id, Who} | Acks], Naks, Extensions, Terms};
        {extend, By} ->
            One = #{ack_id => Id, by => millrace_record:duration(By)},
            {Count + 1, Acks, Naks, [{One, Who} | Extensions], Terms};
        {term, Reason} ->
            One = #{ack_id => Id, reason => Reason},
            {Count + 1, Acks, Naks, Extensions, [{One, Who} | Terms]};
        {nak, After} ->
            One = #{ack_id => Id, delay => millrace_record:duration(After)},
            {Count + 1, Acks, [{One, Who} | Naks], Extensions, Terms};
        {crash, Reason} ->
            One = #{ack_id => Id, reason => Reason},
            {Count + 1, Acks, [{One, Who} | Naks], Extensions, Terms};
        nak -> {Count + 1, Acks, [{#{ack_id => Id}, Who} | Naks], Extensions, Terms}
    end}.

%% Sends one request at a time, each with all settlements that have accumulated. Lingers briefly while more messages are
%% in progress.
send_settled(#state{settling = [], unsent = {Count, _, _, _, _}, busy = Busy, ready = Ready} = State) when Count > 0 ->
    case Count >= ?SETTLED_SOON orelse map_size(Busy) =:= 0 andalso queue:is_empty(Ready) of
        true -> send_now(State);
        false when State#state.timer =:= none ->
            State#state{timer = erlang:send_after(?SETTLE_MS, self(), settle)};
        false -> State
    end;
send_settled(State) -> State.

send_now(#state{settling = [], unsent = {Count, Acks, Naks, Extensions, Terms}} = State) when Count > 0 ->
    Parts = [lists:split(min(length(Part), ?SETTLED_MAX div 4), lists:reverse(Part))
             || Part <- [Acks, Naks, Extensions, Terms]],
    [A, N, E, T] = [lists:reverse(Left) || {_, Left} <- Parts],
    Now = [Part || {Part, _} <- Parts],
    Names = [<<"ack">>, <<"nak">>, <<"extend">>, <<"term">>],
    Document = maps:from_list([{Name, [One || {One, _} <- Part]} || {Name, [_ | _] = Part} <- lists:zip(Names, Now)]),
    State#state.settler ! {settle, Document, State#state.span},
    Sent = [Who || Part <- Now, {_, Who} <- Part],
    State#state{settling = Sent, unsent = {Count - length(Sent), A, N, E, T}};
send_now(State) -> State.

settle_all(Server, Client, Path) ->
    receive
        {settle, Document, Span} ->
            Request = #{
                method => <<"POST">>, path => [Path, <<":ack">>], headers => [?JSON],
                body => millrace_json:encode(Document)},
            %% After this deadline, the leases have expired anyway.
            Deadline = millrace_http:now_ms() + max(Span, 30000),
            Server ! {settled, guarded(fun() ->
                case millrace_client:request(Client, Request, #{deadline => Deadline, kind => own}) of
                    {ok, #{body := Body}} ->
                        {ok, #{<<"results">> := Results}} = millrace_json:decode(Body),
                        true = length(Results) =:= length(lists:append(maps:values(Document))),
                        [case map_get(<<"status">>, Result) of
                            <<"ok">> -> ok;
                            _ -> stale
                        end || Result <- Results];
                    {error, Failure} -> {error, Failure}
                end
            end)},
            settle_all(Server, Client, Path)
    end.

settled({error, Failure}, Waiting, State) ->
    lists:foldl(fun(Who, Now) -> told(Who, {error, Failure}, Now) end, complain(Failure, State), Waiting);
settled(Results, Waiting, State) ->
    Told = lists:foldl(fun({Who, Result}, Next) -> told(Who, Result, Next) end, State, lists:zip(Waiting, Results)),
    case lists:member(stale, Results) of
        true ->
            %% A server restart ends all leases. Extending them reveals which ones are stale.
            Now = millrace_http:now_ms(),
            Told#state{held = maps:map(fun(_, One) -> One#held{due = Now} end, Told#state.held)};
        false -> Told
    end.

told(none, _, State) -> State;
told({extended, Id, Asked, By}, ok, #state{held = Held} = State) ->
    case Held of
        #{Id := One} -> State#state{held = Held#{Id := One#held{due = Asked + By div 2, until = Asked + By}}};
        _ -> State
    end;
told({extended, Id, _, _}, stale, #state{held = Held} = State) ->
    case Held of
        %% A running handler continues, although its lease has ended.
        #{Id := #held{state = waiting}} -> State#state{held = maps:remove(Id, Held)};
        _ -> State
    end;
told({extended, _, _, _}, _, State) -> State;
told(From, Result, State) ->
    gen_server:reply(From, Result),
    State.

%% Extends leases after half of their duration, drops expired messages, and kills handlers that have timed out.
tend(#state{held = Held, span = Span, settings = #{handler_timeout := Limit}} = State) ->
    Now = millrace_http:now_ms(),
    %% The span can be a second too short, and an extension must not shorten a lease.
    By = min(Span + 1000, ?EXTENSION_MAX_MS),
    maps:foreach(fun(Worker, {Messages, _}) ->
        _ = [exit(Worker, kill)
             || #{id := {_, Id}} <- Messages, #{Id := #held{since = Since}} <- [Held], Now - Since > Limit]
    end, State#state.busy),
    maps:fold(fun
        (Id, #held{state = waiting, until = Until}, Next) when Until < Now ->
            Next#state{held = maps:remove(Id, Next#state.held)};
        (Id, #held{state = later, since = Since}, Next) when Now - Since > Limit -> conclude(Id, nak, none, Next);
        (Id, #held{due = Due} = One, Next) when Due =< Now ->
            Asked = say(Id, {extend, By}, {extended, Id, Now, By}, Next),
            Asked#state{held = (Asked#state.held)#{Id := One#held{due = Now + By div 2}}};
        (_, _, Next) -> Next
    end, State, Held).

%%% Messages

%% @private
-spec handle_call(term(), gen_server:from(), #state{}) -> {noreply, #state{}} | {stop, normal, #state{}}.
handle_call({settle, Id, Verdict}, From, State) ->
    go_on(send_now(assign(conclude(Id, Verdict, From, State))));
handle_call({stop, Timeout}, From, State) ->
    _ = [erlang:send_after(Timeout, self(), give_up) || Timeout =/= infinity],
    Stopping = stopping(State),
    go_on(Stopping#state{stoppers = [From | Stopping#state.stoppers]}).

%% @private
-spec handle_cast(term(), #state{}) -> {noreply, #state{}}.
handle_cast(_, State) -> {noreply, State}.

%% @private
-spec handle_info(term(), #state{}) -> {noreply, #state{}} | {stop, term(), #state{}}.
handle_info({worked, Worker, Done}, #state{busy = Busy, idle = Idle} = State) ->
    Longest = lists:max([Duration || {_, _, Duration} <- Done]),
    AtOnce = case erlang:convert_time_unit(Longest, native, microsecond) < ?NO_TIME_US of
        true -> ?AT_ONCE_MAX;
        false -> 1
    end,
    Free = State#state{busy = maps:remove(Worker, Busy), idle = [Worker | Idle], at_once = AtOnce},
    go_on(assign(lists:foldl(fun worked/2, Free, Done)));
handle_info({ordering, Ordering}, #state{settings = #{ordering := Requested}} = State) ->
    Strictest = hd([One || One <- [shard, key, none], One =:= Ordering orelse One =:= Requested]),
    {noreply, State#state{ordering = Strictest}};
handle_info({pulls_on, Connection}, #state{stoppers = none} = State) -> {noreply, State#state{connection = Connection}};
handle_info({pulls_on, Connection}, State) ->
    ok = millrace_http:hang_up(Connection),
    {noreply, State};
handle_info({pulled, {ok, Messages, Span, Backlog}}, State) ->
    Figures = #{messages => length(Messages), backlog => Backlog},
    millrace_telemetry:execute([consumer, pull], Figures, State#state.facts),
    Known = State#state{
        is_pulling = false, connection = none, problem = none, taken = millrace_http:now_ms(),
        span = case Span of
            unknown -> State#state.span;
            _ -> max(1000, Span)
        end},
    go_on(case State#state.stoppers of
        %% A lease of less than a second is extended immediately.
        none when Span < 1000 -> assign(tend(taken(Messages, Span, Known)));
        none -> assign(taken(Messages, Span, Known));
        _ -> lists:foldl(fun(#{id := {_, Id}}, Next) -> say(Id, {nak, 0}, none, Next) end, Known, Messages)
    end);
handle_info({pulled, closed}, State) ->
    Stopping = stopping(State#state{is_pulling = false, connection = none}),
    go_on(Stopping#state{stoppers = [self | Stopping#state.stoppers]});
handle_info({pulled, {error, _}}, #state{stoppers = [_ | _]} = State) ->
    go_on(State#state{is_pulling = false, connection = none});
handle_info({pulled, {error, Failure}}, State) ->
    %% Retries periodically, so that the consumer resumes when the cause has been fixed.
    _ = erlang:send_after(min(?PROBLEM_MAX_MS, 1000 + rand:uniform(4000)), self(), again),
    {noreply, complain(Failure, State)};
handle_info(again, State) -> go_on(State#state{is_pulling = false, connection = none});
handle_info({settled, Result}, #state{settling = Waiting} = State) ->
    go_on(assign(settled(Result, Waiting, State#state{settling = []})));
handle_info(settle, State) -> go_on(send_now(State#state{timer = none}));
handle_info(tick, State) ->
    _ = erlang:send_after(?TICK_MS, self(), tick),
    go_on(assign(tend(State)));
handle_info(hung_up, #state{is_pulling = true, puller = Puller} = State) ->
    %% No response has arrived, so no messages are lost.
    true = unlink(Puller),
    true = exit(Puller, kill),
    go_on(State#state{is_pulling = false});
handle_info(hung_up, State) -> {noreply, State};
handle_info(give_up, State) ->
    Words = <<"some handlers did not finish in time; their messages will be redelivered">>,
    answer({error, millrace_client:failure(timeout, Words, 'maybe')}, State),
    {stop, normal, State#state{stoppers = []}};
handle_info({'EXIT', Pid, Reason}, #state{busy = Busy, idle = Idle, handler = Function} = State) ->
    Server = self(),
    case maps:take(Pid, Busy) of
        {{Messages, Progress}, Left} ->
            logger:error("millrace: a handler exited; its message will be redelivered: ~0tp", [Reason], ?LOG_METADATA),
            Fresh = spawn_link(fun() -> work(Server, Function) end),
            Free = State#state{busy = Left, idle = [Fresh | Idle], at_once = 1},
            go_on(assign(lists:foldl(fun({Index, Message}, Next) ->
                recover(Message, atomics:get(Progress, Index), Reason, Next)
            end, Free, lists:enumerate(Messages))));
        error ->
            case lists:member(Pid, Idle) of
                true ->
                    Fresh = spawn_link(fun() -> work(Server, Function) end),
                    {noreply, State#state{idle = [Fresh | lists:delete(Pid, Idle)]}};
                false when Pid =:= State#state.puller; Pid =:= State#state.settler -> {stop, Reason, State};
                false -> {noreply, State}
            end
    end;
handle_info(_, State) -> {noreply, State}.

%% Handles a message of a worker that exited. Only a message that was started counts as failed.
recover(#{id := {_, Id}}, ?ACKED, _, State) -> conclude(Id, ack, none, State);
recover(#{id := {_, Id}}, ?STARTED, Reason, State) -> conclude(Id, crashed(exit, Reason), none, State);
recover(#{id := {_, Id}} = Message, ?NOT_STARTED, _, #state{held = Held, lines = Lines} = State) ->
    case Held of
        #{Id := #held{line = Line} = One} when is_map_key(Line, Lines) ->
            end_turn(Line, State#state{
                held = Held#{Id := One#held{state = waiting}},
                lines = Lines#{Line := queue:in_r(Message, map_get(Line, Lines))}});
        _ -> conclude(Id, {nak, 0}, none, State)
    end.

worked({Id, Verdict, Duration}, #state{facts = Facts, held = Held} = State) ->
    Result = case Verdict of
        _ when is_tuple(Verdict) -> element(1, Verdict);
        _ -> Verdict
    end,
    millrace_telemetry:execute([consumer, stop], #{duration => Duration}, Facts#{result => Result}),
    case {Verdict, Held} of
        {later, #{Id := One}} -> State#state{held = Held#{Id := One#held{state = later}}};
        {later, _} -> State;
        _ -> conclude(Id, Verdict, none, State)
    end.

taken(Messages, Span, State) ->
    Now = millrace_http:now_ms(),
    Lasts = case Span of
        unknown -> State#state.span;
        _ -> Span
    end,
    lists:foldl(fun(Message, Next) -> take(Message, Now, Lasts, Next) end, State, Messages).

complain(#{code := Code} = Failure, #state{problem = Code, facts = Facts} = State) ->
    millrace_telemetry:execute([consumer, problem], #{count => 1}, Facts#{error => Failure}),
    State;
complain(#{code := Code} = Failure, #state{facts = #{subscription := Subscription}} = State) ->
    logger:warning("millrace: consumer of ~ts: ~ts", [Subscription, millrace:format_error(Failure)], ?LOG_METADATA),
    complain(Failure, State#state{problem = Code}).

%% Starts any work that has become possible. A stopping consumer exits when no work remains.
go_on(State) ->
    case send_settled(demand(State)) of
        #state{stoppers = [_ | _], is_pulling = false, busy = Busy, held = Held, settling = [], unsent = Unsent} = Done
          when map_size(Busy) =:= 0, map_size(Held) =:= 0, element(1, Unsent) =:= 0 ->
            answer(ok, Done),
            {stop, normal, Done#state{stoppers = []}};
        Next -> {noreply, Next}
    end.

answer(Result, #state{stoppers = Stoppers}) when is_list(Stoppers) ->
    lists:foreach(fun
        (self) -> ok;
        (From) -> gen_server:reply(From, Result)
    end, Stoppers);
answer(_, _) -> ok.

%% Stops pulling, and releases the messages that have not been started.
stopping(#state{stoppers = none, connection = Connection, held = Held} = State) ->
    ok = atomics:put(State#state.is_off, 1, 1),
    _ = [ok = millrace_http:hang_up(Connection) || Connection =/= none],
    _ = erlang:send_after(?HANG_UP_MS, self(), hung_up),
    maps:fold(fun
        (Id, #held{state = waiting}, Next) ->
            say(Id, {nak, 0}, none, Next#state{held = maps:remove(Id, Next#state.held)});
        (_, _, Next) -> Next
    end, State#state{stoppers = [], lines = #{}, ready = queue:new()}, Held);
stopping(State) -> State.

%% @private
-spec terminate(term(), #state{}) -> ok.
terminate(Reason, #state{name = Name, settings = #{drain := Drain}} = State) ->
    ok = millrace_names:unregister_name(Name),
    %% The reason is also `normal' if the process that called `start_link' has returned.
    IsOrderly = Reason =:= shutdown orelse is_tuple(Reason) andalso element(1, Reason) =:= shutdown,
    case IsOrderly orelse Reason =:= normal andalso State#state.stoppers =:= none of
        true ->
            Stopping = stopping(State),
            drain(go_on(Stopping#state{stoppers = [self | Stopping#state.stoppers]}), millrace_http:now_ms() + Drain);
        false -> stop_helpers(State)
    end.

%% A normal exit does not end linked processes. A handler that is still running is allowed to return.
stop_helpers(#state{puller = Puller, settler = Settler, idle = Idle, busy = Busy}) ->
    _ = [exit(Pid, shutdown) || Pid <- [Puller, Settler]],
    lists:foreach(fun(Worker) -> Worker ! {self(), stop} end, Idle ++ maps:keys(Busy)).

drain({stop, _, State}, _) -> stop_helpers(State);
drain({noreply, State}, Deadline) ->
    receive
        {'$gen_call', From, Question} -> drain(handle_call(Question, From, State), Deadline);
        Message -> drain(handle_info(Message, State), Deadline)
    after max(0, Deadline - millrace_http:now_ms()) -> stop_helpers(State)
    end.
