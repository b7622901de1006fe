%% @doc A buffered producer. It batches records, keeps up to five requests in flight, and retries after network and
%% server failures. The server deduplicates retries, so each record is stored once and in order.
%%
%% Start a producer with {@link millrace:start_producer/2}, or add {@link millrace:producer_spec/2} to your own
%% supervisor. The producer's name can be any term.
%%
%% `buffer_bytes' limits the size of the buffer. When the buffer is full, callers wait or get the error `buffer_full'.
%% Buffered records are lost if the process is killed, and callers that are waiting in `append' then get an error. If a
%% record without a `notify()' target fails, the next append returns the error `records_lost' and adds no record.
%%
%% A record that the server rejects fails alone, or with the list that it was appended in. To keep the order while it
%% sends the others again, the producer pipelines only batches within the limits that the server has accepted so far,
%% and only if the stream has no columns. If columns are declared while the producer runs, it pipelines until the first
%% mismatch, and the rejected batches that are then in flight can fail as a whole.
-module(millrace_producer).
-behaviour(gen_server).

-export([append/2, append/3, append_async/2, append_async/3, append_async/4, flush/2, stop/2]).
-export([start_link/2, appended/1, flush_all/2]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2, terminate/2]).
-export_type([options/0, result/0, notify/0]).

-type options() :: #{
    client := term(),
    stream := binary(),
    batch_records => 1..10000,
    batch_bytes => pos_integer(),
    batch_age => non_neg_integer(),
    buffer_bytes => pos_integer(),
    give_up_after => pos_integer() | infinity,
    compression => none | gzip,
    producer_id => binary(),
    drain => non_neg_integer()}.
%% The options of a producer. Times are in milliseconds, and defaults are in parentheses.
%% <ul>
%% <li>`batch_records' (1,000), `batch_bytes' (512 KiB), `batch_age' (5 ms): a batch is sent when it reaches any of
%% these limits, or at once if no request is in flight.</li>
%% <li>`buffer_bytes' (32 MiB): the size of the buffer.</li>
%% <li>`give_up_after' (`infinity'): the delivery timeout. A record fails if it is not stored within this time.</li>
%% <li>`producer_id': the ID by which the server deduplicates requests. A newer producer with the same ID fences the
%% older one.</li>
%% <li>`drain' (4 s): how long the producer continues to send when its supervisor stops it, or when the process that
%% started it with a link exits.</li>
%% </ul>

-type result() ::
    {ok, #{
        appended := pos_integer(), duplicate := boolean(), ranges := [#{shard | start | 'end' => non_neg_integer()}]}}
    | {error, millrace_client:failure()}.
%% The result of the request that contained the record. It describes the entire batch.

-type notify() :: none | {pid(), Tag :: term()} | fun((result()) -> term()).
%% How the result is reported. With `none', the next append or flush reports a failure. `{Pid, Tag}' sends the message
%% `{millrace, Tag, Result}' to `Pid'. A function is called with the result, in a separate process. Exceptions that it
%% raises are logged.

-record(batch, {
    number :: non_neg_integer(), units = [] :: [unit()], count = 0 :: non_neg_integer(), size = 0 :: non_neg_integer(),
    cost = 0 :: non_neg_integer(), since :: integer(), sequence = 0 :: non_neg_integer(),
    largest = 0 :: non_neg_integer(), is_exclusive = false :: boolean(),
    %% For a part of a rejected batch that may be stored under `sequence', the error of that batch. Such parts are first
    %% in the queue, and are sent only with that number, which the server accepts only if the batch is not stored.
    doubt = none :: none | millrace_client:failure()}).
-type unit() :: {Count :: pos_integer(), Cost :: pos_integer(), binary(), notify(), Largest :: non_neg_integer()}.
%% The records of one call, with the size of the largest one.

-record(state, {
    name :: term(), client :: term(), stream :: binary(), path :: binary(), settings :: map(),
    id :: binary(), epoch :: pos_integer(), sequence = 0 :: non_neg_integer(),
    %% Whether a failed request may have left a gap in the sequence numbers. If so, a new epoch starts when no request
    %% is in flight.
    is_torn = false :: boolean(),
    %% The largest record count, body size and record size that the server has accepted. Reset whenever the next
    %% request must be sent alone: in a new epoch, and when a rejected sequence number is reused.
    proven = {0, 0, 0} :: {non_neg_integer(), non_neg_integer(), non_neg_integer()},
    %% Whether the stream is known to have no columns. Otherwise every batch is sent alone, because the server can
    %% reject any of them for a record that does not fit.
    may_pipeline = unknown :: unknown | looking_up | boolean(),
    %% The batch number and the buffer cost of records whose callbacks are running, by monitor.
    notifying = #{} :: #{reference() => {non_neg_integer(), non_neg_integer()}},
    logged_at = never :: never | integer(), closing_since = never :: never | integer(),
    buffer :: atomics:atomics_ref(), limit :: pos_integer(),
    number = 1 :: pos_integer(),
    open = none :: none | #batch{}, sealed = queue:new() :: queue:queue(#batch{}),
    flying = #{} :: #{pid() => #batch{}},
    timer = none :: none | reference(),
    room = queue:new() :: queue:queue({gen_server:from(), pos_integer(), integer() | infinity}),
    flushes = [] :: [{gen_server:from(), pos_integer()}],
    failure = none :: none | millrace_client:failure(), failed = 0 :: non_neg_integer(),
    %% The reason for rejecting records permanently (`closed') or temporarily (`refused').
    closed = none :: none | millrace_client:failure(),
    refused = none :: none | {millrace_client:failure(), Until :: integer()}, closers = [] :: [gen_server:from()]}).

-define(UNDER_WAY_MAX, 5).
-define(UNIT_COST, 96).
-define(UNIT_MAX, 4000000).
-define(ROOM_MS, 20).
-define(REFUSED_MS, 1000).
-define(USED, 1).
-define(WAITERS, 2).
-define(CLOSING, 3).
%% The number of failed records that no caller has been told about.
-define(LOST, 4).
%% The server remembers an idle producer for a day.
-define(DEDUPLICATED_FOR_MS, 23 * 3600000).
-define(LATE_APPEND_MS, 1000).
-define(LAST_CALLBACKS_MS, 500).
-define(LOG_INTERVAL_MS, 10000).

%%% Public API

%% @doc Appends a record, or a list of records in the same batch. Returns when they are durable or have failed.
-spec append(term(), millrace:record() | [millrace:record()]) -> result().
append(Name, Records) -> append(Name, Records, infinity).

%% @doc Like {@link append/2}, with a timeout in milliseconds. After a timeout, the records may still be stored.
-spec append(term(), millrace:record() | [millrace:record()], timeout()) -> result().
append(Name, Records, Timeout) ->
    case {millrace_options:argument(timeout, timeout, Timeout), millrace_names:whereis_name(Name)} of
        {{error, Invalid}, _} -> {error, Invalid};
        {ok, undefined} -> {error, down()};
        {ok, Pid} ->
            Deadline = deadline(Timeout),
            %% Late replies to a deactivated alias are dropped.
            Ref = monitor(process, Pid, [{alias, demonitor}]),
            case append_async(Name, Records, {Ref, Ref}, Timeout) of
                ok ->
                    receive
                        {millrace, Ref, Result} ->
                            true = demonitor(Ref, [flush]),
                            Result;
                        {'DOWN', Ref, process, _, _} ->
                            {error, millrace_client:failure(closed, <<"the producer has exited">>, 'maybe')}
                    after left(Deadline) ->
                        true = demonitor(Ref, [flush]),
                        receive
                            {millrace, Ref, Result} -> Result
                        after 0 ->
                            Words = <<"the append timed out; the record is still being sent">>,
                            {error, millrace_client:failure(timeout, Words, 'maybe')}
                        end
                    end;
                {error, Failure} ->
                    true = demonitor(Ref, [flush]),
                    {error, Failure}
            end
    end.

%% @doc Adds records to the buffer without waiting for the server. Blocks only while the buffer is full.
-spec append_async(term(), millrace:record() | [millrace:record()]) -> ok | {error, millrace_client:failure()}.
append_async(Name, Records) -> append_async(Name, Records, none, infinity).

%% @doc Like {@link append_async/2}, and reports the result to `Notify'.
-spec append_async(term(), millrace:record() | [millrace:record()], notify()) -> ok | {error, millrace:failure()}.
append_async(Name, Records, Notify) -> append_async(Name, Records, Notify, infinity).

%% @doc Like {@link append_async/3}, but waits at most `Timeout' milliseconds for buffer space, and then returns the
%% error `buffer_full'. With a timeout of 0, the call never blocks.
-spec append_async(term(), millrace:record() | [millrace:record()], notify() | {reference(), reference()}, timeout()) ->
    ok | {error, millrace_client:failure()}.
append_async(Name, Records, Notify, Timeout) ->
    Prepared = case millrace_options:argument(notify, notify, Notify) of
        ok ->
            case millrace_options:argument(timeout, timeout, Timeout) of
                ok -> millrace_record:prepare(Records);
                Invalid -> Invalid
            end;
        Invalid -> Invalid
    end,
    case Prepared of
        {ok, Count, Text, Largest} when byte_size(Text) =< ?UNIT_MAX, Count =< 10000 ->
            case millrace_names:lookup(Name) of
                {Pid, #{buffer := Buffer, limit := Limit}} ->
                    Cost = min(byte_size(Text) + ?UNIT_COST, Limit),
                    case reserve(Pid, Buffer, Limit, Cost, Timeout) of
                        ok -> submit(Pid, Buffer, {Count, Cost, Text, Notify, Largest});
                        {error, Failure} -> {error, Failure}
                    end;
                _ -> {error, down()}
            end;
        {ok, _, _, _} ->
            Words = <<"one call can append at most 4 MB and 10,000 records; split the list">>,
            {error, millrace_client:failure(batch_too_large, Words, no)};
        {error, Failure} -> {error, Failure}
    end.

%% The caller reserves space and then checks the flag. A closing producer sets the flag and then waits until no space is
%% reserved, so it receives every record for which this function returns `ok'.
submit(Pid, Buffer, {_, Cost, _, _, _} = Unit) ->
    case atomics:get(Buffer, ?CLOSING) =:= 0 andalso is_process_alive(Pid) andalso atomics:exchange(Buffer, ?LOST, 0) of
        0 -> gen_server:cast(Pid, {append, Unit});
        Refusal ->
            ok = atomics:sub(Buffer, ?USED, Cost),
            {error, refusal(Refusal)}
    end.

refusal(false) -> millrace_client:failure(closed, <<"the producer is closed">>, no);
refusal(Lost) ->
    Words = "this call appended nothing, because ~b earlier record(s) failed; flush/2 returns their first error",
    Failure = millrace_client:failure(records_lost, Words, [Lost], no),
    Failure#{records => Lost}.

down() -> millrace_client:failure(closed, <<"no producer with this name is running">>, no).

%% While the buffer has space, no call to the producer is needed.
reserve(Pid, Buffer, Limit, Cost, Timeout) ->
    case atomics:add_get(Buffer, ?USED, Cost) of
        Used when Used =< Limit ->
            case atomics:get(Buffer, ?WAITERS) of
                0 -> ok;
                _ -> ask(Pid, Buffer, Cost, Timeout)
            end;
        _ -> ask(Pid, Buffer, Cost, Timeout)
    end.

ask(Pid, Buffer, Cost, Timeout) ->
    ok = atomics:sub(Buffer, ?USED, Cost),
    case Timeout of
        0 -> {error, full()};
        _ ->
            try gen_server:call(Pid, {room, Cost, deadline(Timeout)}, infinity)
            catch
                exit:_ -> {error, down()}
            end
    end.

full() ->
    Words = <<"the buffer is full; records are being appended faster than the server accepts them">>,
    Failure = millrace_client:failure(buffer_full, Words, no),
    Failure#{retryable := true}.

%% @doc Waits until all records appended so far are durable or have failed. If any failed since the last flush, returns
%% the first error, with the number of failed records in its `records' field.
-spec flush(term(), timeout()) -> ok | {error, millrace_client:failure()}.
flush(Name, Timeout) -> finish(Name, {flush, Timeout}).

%% @doc Flushes and stops the producer. Records that are not stored within `Timeout' milliseconds fail.
-spec stop(term(), timeout()) -> ok | {error, millrace_client:failure()}.
stop(Name, Timeout) -> finish(Name, {close, Timeout}).

%% @private
%% Flushes several producers within one timeout, and returns the first error.
-spec flush_all([term()], timeout()) -> ok | {error, millrace_client:failure()}.
flush_all(Names, Timeout) ->
    Deadline = deadline(Timeout),
    Results = [millrace_names:call(Name, {flush, left(Deadline)}, infinity) || Name <- Names],
    hd([Error || {ok, {error, _} = Error} <- Results] ++ [ok]).

finish(Name, {_, Timeout} = Question) ->
    Valid = millrace_options:argument(timeout, timeout, Timeout),
    case Valid =:= ok andalso millrace_names:call(Name, Question, infinity) of
        false -> Valid;
        {ok, Result} -> Result;
        down -> {error, down()}
    end.

deadline(infinity) -> infinity;
deadline(Timeout) -> millrace_http:now_ms() + Timeout.

left(infinity) -> infinity;
left(Deadline) -> max(0, Deadline - millrace_http:now_ms()).

%%% The process

%% @private
-spec start_link(term(), options()) -> gen_server:start_ret().
start_link(Name, Options) ->
    case millrace_options:check(producer, Options) of
        ok ->
            %% Frequent full collections release the binaries that pass through.
            gen_server:start_link({via, millrace_names, Name}, ?MODULE, {Name, Options}, [
                {spawn_opt, [{message_queue_data, off_heap}, {fullsweep_after, 10}]}]);
        Error -> Error
    end.

%% @private
-spec init({term(), options()}) -> {ok, #state{}}.
init({Name, #{client := Client, stream := Stream} = Options}) ->
    _ = process_flag(trap_exit, true),
    #{buffer_bytes := Limit} = Settings = maps:merge(#{
        batch_records => 1000, batch_bytes => 524288, batch_age => 5, buffer_bytes => 33554432,
        give_up_after => infinity, compression => none, drain => 4000}, Options),
    Buffer = atomics:new(4, [{signed, true}]),
    ok = millrace_names:publish(Name, #{buffer => Buffer, limit => Limit, client => Client}),
    {ok, #state{
        name = Name, client = Client, stream = Stream, settings = Settings, buffer = Buffer, limit = Limit,
        path = <<"/v1/streams/", (uri_string:quote(Stream))/binary, "/records">>,
        id = case Options of
            #{producer_id := Id} -> iolist_to_binary(Id);
            _ -> <<"erlang-", (binary:encode_hex(crypto:strong_rand_bytes(12)))/binary>>
        end,
        %% Higher after each start, so that the server rejects the requests of an earlier process.
        epoch = erlang:system_time(millisecond)}}.

%% @private
-spec handle_call(term(), gen_server:from(), #state{}) -> {noreply, #state{}} | {stop, normal, #state{}}.
handle_call({room, Cost, Deadline}, From, #state{room = Room} = State) ->
    _ = [erlang:send_after(?ROOM_MS, self(), room) || queue:is_empty(Room)],
    {noreply, grant(State#state{room = queue:in({From, Cost, Deadline}, Room)})};
handle_call({flush, Timeout}, From, State) ->
    _ = [erlang:send_after(Timeout, self(), {late, From}) || Timeout =/= infinity],
    #state{number = Number} = Sealed = seal(State),
    after_all(pump(Sealed#state{flushes = [{From, Number} | State#state.flushes]}));
handle_call({close, Timeout}, From, State) ->
    _ = [erlang:send_after(Timeout, self(), give_up) || Timeout =/= infinity],
    after_all(pump(seal(close(State#state{closers = [From | State#state.closers]})))).

close(#state{buffer = Buffer, closing_since = never} = State) ->
    ok = atomics:put(Buffer, ?CLOSING, 1),
    self() ! closing,
    State#state{closing_since = millrace_http:now_ms()};
close(State) -> State.

%% @private
-spec handle_cast({append, unit()}, #state{}) -> {noreply, #state{}}.
handle_cast({append, Unit}, #state{closed = none, refused = none, timer = Timer} = State) ->
    Added = add(Unit, State),
    %% Adding to a batch that is still lingering needs no further work.
    case Timer =/= none andalso Added#state.open =/= none andalso queue:is_empty(Added#state.sealed) of
        true -> {noreply, Added};
        false -> {noreply, pump(Added)}
    end;
handle_cast({append, Unit}, #state{closed = none, refused = {Failure, Until}} = State) ->
    case millrace_http:now_ms() < Until of
        true -> {noreply, refuse(Unit, Failure, State)};
        false -> {noreply, pump(add(Unit, State#state{refused = none}))}
    end;
handle_cast({append, Unit}, #state{closed = Failure} = State) -> {noreply, refuse(Unit, Failure, State)}.

refuse(Unit, Failure, State) ->
    report(put_unit(Unit, #batch{number = State#state.number - 1, since = 0}), {error, Failure}, State).

put_unit({Count, Cost, Text, _, Largest} = Unit, Batch) ->
    Batch#batch{
        units = [Unit | Batch#batch.units], count = Batch#batch.count + Count, cost = Batch#batch.cost + Cost,
        size = Batch#batch.size + byte_size(Text) + 1, largest = max(Batch#batch.largest, Largest)}.

add({Count, _, Text, _, _} = Unit, #state{settings = Settings} = State) ->
    #{batch_records := Records, batch_bytes := Bytes} = Settings,
    Size = byte_size(Text) + 1,
    case State#state.open of
        #batch{count = Has, size = Holds} when Has + Count > Records; Holds + Size > Bytes ->
            add(Unit, seal(State));
        Open ->
            Batch = case Open of
                none -> #batch{number = State#state.number, since = millrace_http:now_ms()};
                _ -> Open
            end,
            Filled = put_unit(Unit, Batch),
            Now = State#state{open = Filled},
            if
                Filled#batch.count >= Records; Filled#batch.size >= Bytes -> seal(Now);
                true -> Now
            end
    end.

seal(#state{open = none} = State) -> State;
seal(#state{open = Batch, sealed = Sealed, number = Number} = State) ->
    State#state{open = none, sealed = queue:in(Batch, Sealed), number = Number + 1}.

%% Sends the batches that are full or due, as far as the limit of requests in flight allows.
pump(#state{is_torn = true, flying = Flying} = State) when map_size(Flying) > 0 -> State;
pump(#state{is_torn = true, epoch = Epoch} = State) ->
    case queue:out(State#state.sealed) of
        %% A new epoch could store these records a second time.
        {{value, #batch{doubt = #{} = Doubt} = Part}, Rest} ->
            pump(report(Part, {error, Doubt}, State#state{sealed = Rest}));
        _ -> pump(State#state{is_torn = false, proven = {0, 0, 0}, epoch = Epoch + 1, sequence = 0})
    end;
pump(#state{flying = Flying} = State) when map_size(Flying) >= ?UNDER_WAY_MAX -> State;
pump(#state{flying = Flying, sequence = Sequence, sealed = Sealed} = State) ->
    %% The server remembers five sequence numbers, so the oldest request in flight limits the window.
    Oldest = maps:fold(fun(_, #batch{sequence = One}, Least) -> min(One, Least) end, Sequence, Flying),
    case Sequence - Oldest >= ?UNDER_WAY_MAX orelse lists:keymember(true, #batch.is_exclusive, maps:values(Flying)) of
        true -> State;
        false ->
            case queue:out(Sealed) of
                {{value, #batch{count = Count, size = Size, largest = Largest} = Batch}, Rest} ->
                    {CountMax, SizeMax, LargestMax} = State#state.proven,
                    IsUnproven = Count > CountMax orelse Size > SizeMax orelse Largest > LargestMax,
                    case IsUnproven orelse Batch#batch.is_exclusive orelse State#state.may_pipeline =/= true of
                        true when map_size(Flying) > 0 -> State;
                        IsExclusive -> pump(launch(Batch#batch{is_exclusive = IsExclusive}, State#state{sealed = Rest}))
                    end;
                {empty, _} -> pump_open(State)
            end
    end.

pump_open(#state{open = none} = State) -> State;
pump_open(#state{open = #batch{since = Since}, settings = #{batch_age := Age}} = State) ->
    case Since + Age - millrace_http:now_ms() of
        Left when Left > 0, map_size(State#state.flying) > 0 -> set_timer(Left, State);
        _ -> pump(seal(State))
    end.

set_timer(Left, #state{timer = none} = State) -> State#state{timer = erlang:send_after(Left, self(), aged)};
set_timer(_, State) -> State.

launch(#batch{since = Since} = Batch, #state{settings = #{give_up_after := Limit}} = State) ->
    Deadline = case Limit of
        infinity -> infinity;
        _ -> Since + Limit
    end,
    case Deadline =< millrace_http:now_ms() of
        true ->
            %% A batch that expires before it is sent uses no sequence number.
            Failure = millrace_client:failure(unreachable, "the record was not sent within ~b ms", [Limit], no),
            settled(Batch, {error, Failure}, State);
        false ->
            #state{epoch = Epoch, id = Id, flying = Flying} = State,
            Sequence = case Batch of
                #batch{doubt = none} -> State#state.sequence;
                _ -> Batch#batch.sequence
            end,
            Headers = [
                {<<"Content-Type">>, <<"application/vnd.millrace.records+json">>}, {<<"Producer-Id">>, Id},
                {<<"Producer-Epoch">>, integer_to_binary(Epoch)}, {<<"Producer-Seq">>, integer_to_binary(Sequence)}],
            Request = #{method => <<"POST">>, path => State#state.path, headers => Headers},
            #state{client = Client, name = Name, stream = Stream, settings = #{compression := Compression}} = State,
            Facts = #{producer => Name, stream => Stream},
            Units = lists:reverse(Batch#batch.units),
            Pid = spawn_link(fun() -> fly(Client, Request, Compression, Units, Deadline, Facts) end),
            State#state{flying = Flying#{Pid => Batch#batch{sequence = Sequence}}, sequence = Sequence + 1}
    end.

%% Each request runs in its own process, whose exit reason is the result.
-dialyzer({no_return, launch/2}).
-spec fly(term(), map(), none | gzip, list(), integer() | infinity, map()) -> no_return().
fly(Client, Request, Compression, Units, Deadline, Facts) ->
    Began = erlang:monotonic_time(),
    Plain = [<<"{\"records\":[">>, lists:join($,, [Text || {_, _, Text, _, _} <- Units]), <<"]}">>],
    Whole = case Compression of
        none -> Request#{body => Plain};
        gzip ->
            #{headers := Headers} = Request,
            Request#{body => gzip(Plain), headers => [{<<"Content-Encoding">>, <<"gzip">>} | Headers]}
    end,
    Options = #{deadline => Deadline, deduplicated_for => ?DEDUPLICATED_FOR_MS, kind => own},
    Result = case millrace_client:request(Client, Whole, Options) of
        {ok, Answer} -> appended(Answer);
        {error, Failure} -> {error, Failure}
    end,
    millrace_telemetry:execute([producer, stop], #{
        duration => erlang:monotonic_time() - Began, records => lists:sum([Count || {Count, _, _, _, _} <- Units]),
        bytes => iolist_size(maps:get(body, Whole))}, Facts#{result => case Result of
            {ok, _} -> ok;
            {error, #{code := Code}} -> Code
        end}),
    exit({shutdown, {ended, Result}}).

%% Updates `may_pipeline' after a request. The lookup starts when records are waiting and could be pipelined.
track_columns({error, #{code := column_mismatch}}, State) -> State#state{may_pipeline = false};
track_columns({ok, _}, #state{may_pipeline = unknown, client = Client, stream = Stream} = State) ->
    case State#state.open =:= none andalso queue:is_empty(State#state.sealed) of
        true -> State;
        false ->
            Producer = self(),
            _ = spawn_link(fun() -> Producer ! {may_pipeline, has_no_columns(Client, Stream, Producer)} end),
            State#state{may_pipeline = looking_up}
    end;
track_columns(_, State) -> State.

%% Retries temporary failures for as long as the producer runs. Returns false after any other failure.
has_no_columns(Client, Stream, Producer) ->
    Request = #{method => <<"GET">>, path => [<<"/v1/streams/">>, uri_string:quote(Stream)]},
    Options = #{kind => own, cancelled => fun() -> not is_process_alive(Producer) end},
    case millrace_client:request(Client, Request, Options) of
        {ok, #{body := Body}} ->
            case millrace_json:decode(Body) of
                {ok, #{} = Document} -> maps:get(<<"columns">>, Document, null) =:= null;
                _ -> false
            end;
        {error, #{code := closed}} -> false;
        {error, Failure} ->
            logger:warning("millrace: cannot get the columns of ~ts; sending one batch at a time: ~ts",
                           [Stream, millrace:format_error(Failure)], #{application => millrace}),
            false
    end.

%% The fastest level. Higher levels take several times as long and save a tenth of the bytes.
gzip(Plain) ->
    Stream = zlib:open(),
    ok = zlib:deflateInit(Stream, 1, deflated, 31, 8, default),
    Packed = zlib:deflate(Stream, Plain, finish),
    ok = zlib:close(Stream),
    Packed.

%% @private
%% Also for appends without a producer.
-spec appended(map()) -> result().
appended(#{body := Body}) ->
    case millrace_json:decode(Body) of
        {ok, #{<<"appended">> := Count, <<"duplicate">> := IsDuplicate, <<"ranges">> := Ranges}} ->
            {ok, #{appended => Count, duplicate => IsDuplicate, ranges => [
                #{shard => Shard, start => binary_to_integer(Start), 'end' => binary_to_integer(End)}
                || #{<<"shard">> := Shard, <<"start">> := Start, <<"end">> := End} <- Ranges]}};
        _ -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, 'maybe')}
    end.

%% Delivers the result of a batch. Its buffer space is released when its callbacks have returned.
report(#batch{doubt = #{} = Doubt} = Batch, {error, #{applied := no}}, State) ->
    report(Batch#batch{doubt = none}, {error, Doubt}, State);
report(#batch{units = Units, count = Count, cost = Cost, number = Number}, Result, State) ->
    Targets = lists:reverse([Notify || {_, _, _, Notify, _} <- Units]),
    Noted = case Result of
        {ok, _} -> State;
        {error, Failure} ->
            Lost = lists:sum([Records || {Records, _, _, none, _} <- Units]),
            ok = atomics:add(State#state.buffer, ?LOST, Lost),
            log_failure(Lost > 0, Failure, note(Failure, Count, State))
    end,
    case millrace_notifier:notify(Targets, Result) of
        none -> measured(release(Cost, Noted));
        Monitor -> Noted#state{notifying = (Noted#state.notifying)#{Monitor => {Number, Cost}}}
    end.

%% Logs failures that no caller is notified of, because the application may never flush.
log_failure(true, Failure, #state{logged_at = Last, stream = Stream, failed = Failed} = State) ->
    Now = millrace_http:now_ms(),
    case Last =:= never orelse Now - Last > ?LOG_INTERVAL_MS of
        true ->
            logger:error("millrace: ~b record(s) for the stream ~ts failed: ~ts",
                         [Failed, Stream, millrace:format_error(Failure)], #{application => millrace}),
            State#state{logged_at = Now};
        false -> State
    end;
log_failure(false, _, State) -> State.

%% @private
-spec handle_info(term(), #state{}) -> {noreply, #state{}} | {stop, normal, #state{}}.
handle_info({'EXIT', Pid, Reason}, #state{flying = Flying} = State) ->
    case maps:take(Pid, Flying) of
        {Batch, Left} ->
            Result = case Reason of
                {shutdown, {ended, Known}} -> Known;
                _ -> {error, millrace_client:failure(crashed, "the request process exited: ~0tP", [Reason, 9], 'maybe')}
            end,
            after_all(pump(settled(Batch, Result, track_columns(Result, State#state{flying = Left}))));
        error -> {noreply, State} % another linked process; the supervisor's exit goes to terminate/2
    end;
handle_info({'DOWN', Monitor, process, _, _}, #state{notifying = Notifying} = State)
  when is_map_key(Monitor, Notifying) ->
    {{_, Cost}, Left} = maps:take(Monitor, Notifying),
    after_all(measured(release(Cost, State#state{notifying = Left})));
handle_info({may_pipeline, MayPipeline}, #state{may_pipeline = looking_up} = State) ->
    {noreply, State#state{may_pipeline = MayPipeline}};
handle_info(aged, State) -> after_all(pump(State#state{timer = none}));
handle_info(closing, State) ->
    _ = erlang:send_after(?ROOM_MS, self(), closing),
    after_all(pump(seal(State)));
handle_info(room, #state{room = Room} = State) ->
    Granted = grant(State#state{room = queue:filter(fun in_time/1, Room)}),
    _ = [erlang:send_after(?ROOM_MS, self(), room) || not queue:is_empty(Granted#state.room)],
    {noreply, Granted};
handle_info({late, From}, #state{flushes = Flushes} = State) ->
    case lists:keytake(From, 1, Flushes) of
        {value, _, Others} ->
            Words = <<"the flush timed out; the remaining records are still being sent">>,
            gen_server:reply(From, {error, millrace_client:failure(timeout, Words, 'maybe')}),
            {noreply, State#state{flushes = Others}};
        false -> {noreply, State}
    end;
handle_info(give_up, #state{closers = Closers} = State) ->
    Answered = answer(Closers ++ [From || {From, _} <- State#state.flushes], give_up(State)),
    {stop, normal, Answered#state{closers = [], flushes = []}};
handle_info(_, State) -> {noreply, State}.

in_time({From, _, Deadline}) ->
    Deadline > millrace_http:now_ms() orelse begin
        gen_server:reply(From, {error, full()}),
        false
    end.

%% Grants buffer space to the waiting callers, in order.
grant(#state{room = Room, buffer = Buffer, limit = Limit} = State) ->
    case queue:peek(Room) of
        {value, {From, Cost, _}} ->
            case atomics:add_get(Buffer, ?USED, Cost) of
                Used when Used =< Limit ->
                    gen_server:reply(From, ok),
                    grant(State#state{room = queue:drop(Room)});
                _ ->
                    ok = atomics:sub(Buffer, ?USED, Cost),
                    ok = atomics:put(Buffer, ?WAITERS, 1),
                    State
            end;
        empty ->
            ok = atomics:put(Buffer, ?WAITERS, 0),
            State
    end.

release(Cost, #state{buffer = Buffer, room = Room} = State) ->
    ok = atomics:sub(Buffer, ?USED, Cost),
    case queue:is_empty(Room) of
        true -> State;
        false -> grant(State)
    end.

settled(#batch{doubt = #{}} = Batch, {ok, _} = Result, #state{sealed = Sealed} = State) ->
    Cleared = queue:from_list([Part#batch{doubt = none} || Part <- queue:to_list(Sealed)]),
    settled(Batch#batch{doubt = none}, Result, State#state{sealed = Cleared});
settled(#batch{count = Count, size = Size, largest = Largest} = Batch, {ok, _} = Result, State) ->
    {CountMax, SizeMax, LargestMax} = State#state.proven,
    Proven = {max(Count, CountMax), max(Size, SizeMax), max(Largest, LargestMax)},
    report(Batch, Result, State#state{proven = Proven});
settled(#batch{sequence = Sequence} = Batch, {error, #{code := Code} = Failure}, #state{sequence = Next} = State)
  when Sequence =:= Next - 1,
       Code =:= record_too_large orelse Code =:= body_too_large orelse Code =:= batch_too_large orelse Code =:= bad_json
       orelse Code =:= bad_value orelse Code =:= wrong_type orelse Code =:= column_mismatch ->
    Unproven = State#state{proven = {0, 0, 0}},
    case {Batch#batch.doubt, Failure} of
        {none, #{applied := no}} -> isolate(Batch, {error, Failure}, Unproven#state{sequence = Sequence});
        {none, _} -> isolate(Batch#batch{doubt = Failure}, {error, Failure}, Unproven);
        _ -> isolate(Batch, {error, Failure#{applied := 'maybe'}}, Unproven)
    end;
settled(Batch, {error, Failure}, State) ->
    Noted = report(Batch, {error, Failure}, State#state{is_torn = true}),
    Others = Failure#{applied := no},
    case Failure of
        %% A newer producer with the same ID has fenced this one.
        #{code := stale_producer} -> refuse_all(Others, Noted#state{closed = Others});
        %% All other batches would fail too, and the server throttles repeated requests with an invalid token.
        #{code := Code} when Code =:= unauthenticated; Code =:= forbidden; Code =:= stream_not_found ->
            refuse_all(Others, Noted#state{refused = {Others, millrace_http:now_ms() + ?REFUSED_MS}});
        _ -> Noted
    end.

%% Retries each half of a rejected batch, until only the calls with invalid records have failed.
isolate(#batch{units = [_], doubt = none} = Batch, Result, State) -> report(Batch, Result, State);
isolate(#batch{units = [_]} = Batch, Result, State) ->
    case queue:peek(State#state.sealed) of
        {value, #batch{doubt = #{}}} -> report(Batch, Result, State);
        %% The server accepted no part of the batch, so its sequence number may be a gap.
        _ -> report(Batch, Result, State#state{is_torn = true})
    end;
isolate(#batch{units = Units, number = Number, since = Since} = Batch, _, #state{sealed = Sealed} = State) ->
    #batch{sequence = Sequence, doubt = Doubt} = Batch,
    Halves = tuple_to_list(lists:split(length(Units) div 2, Units)), % the newer half first
    State#state{sealed = lists:foldl(fun(Half, Queue) ->
        Empty = #batch{number = Number, since = Since, is_exclusive = true, sequence = Sequence, doubt = Doubt},
        queue:in_r(lists:foldr(fun put_unit/2, Empty, Half), Queue)
    end, Sealed, Halves)}.

refuse_all(Failure, State) ->
    #state{sealed = Sealed} = All = seal(State),
    lists:foldl(fun(Batch, Next) -> report(Batch, {error, Failure}, Next) end, All#state{sealed = queue:new()},
                queue:to_list(Sealed)).

measured(#state{buffer = Buffer, name = Name, stream = Stream} = State) ->
    Figures = #{bytes => atomics:get(Buffer, ?USED)},
    millrace_telemetry:execute([producer, buffer], Figures, #{producer => Name, stream => Stream}),
    State.

note(Failure, Count, #state{failure = none} = State) -> State#state{failure = Failure, failed = Count};
note(_, Count, #state{failed = Failed} = State) -> State#state{failed = Failed + Count}.

%% Replies to completed flushes. A stopping producer exits when no records remain.
after_all(#state{flushes = [], closers = []} = State) -> {noreply, State};
after_all(State) ->
    First = first_pending(State),
    {Ready, Waiting} = lists:partition(fun({_, Number}) -> Number =< First end, State#state.flushes),
    case State#state.closers =/= [] andalso is_drained(State) of
        true ->
            Callers = [From || {From, _} <- Ready] ++ State#state.closers,
            {stop, normal, answer(Callers, State#state{flushes = [], closers = []})};
        false -> {noreply, answer([From || {From, _} <- Ready], State#state{flushes = Waiting})}
    end.

first_pending(#state{flying = Flying, sealed = Sealed, open = Open, notifying = Notifying}) ->
    Batches = [Batch || {value, Batch} <- [queue:peek(Sealed)]] ++ [Open | maps:values(Flying)],
    lists:min([infinity] ++ [Number || #batch{number = Number} <- Batches] ++
              [Number || {Number, _} <- maps:values(Notifying)]).

%% Space stays reserved if a caller was killed before it sent its record, so the wait for such records is limited.
is_drained(#state{buffer = Buffer, closing_since = Since} = State) ->
    first_pending(State) =:= infinity andalso (atomics:get(Buffer, ?USED) =:= 0 orelse
        millrace_http:now_ms() - Since > ?LATE_APPEND_MS andalso
        process_info(self(), message_queue_len) =:= {message_queue_len, 0}).

answer([], State) -> State;
answer(Callers, #state{failure = Failure, failed = Failed} = State) ->
    Answer = case Failure of
        none -> ok;
        _ -> {error, Failure#{records => Failed}}
    end,
    ok = atomics:put(State#state.buffer, ?LOST, 0),
    lists:foreach(fun(From) -> gen_server:reply(From, Answer) end, Callers),
    State#state{failure = none, failed = 0}.

%% Fails all pending records, including those in the mailbox. Records in flight may have been stored.
give_up(#state{flying = Flying, buffer = Buffer} = State) ->
    ok = atomics:put(Buffer, ?CLOSING, 1),
    Words = <<"the producer was closed before the server acknowledged the record">>,
    Aborted = maps:fold(fun(Pid, Batch, Next) ->
        true = unlink(Pid),
        true = exit(Pid, kill),
        report(Batch, {error, millrace_client:failure(closed, Words, 'maybe')}, Next)
    end, State#state{flying = #{}, logged_at = never}, Flying),
    Failed = refuse_all(millrace_client:failure(closed, Words, no), add_received(Aborted)),
    await_callbacks(Failed, deadline(?LAST_CALLBACKS_MS)).

add_received(State) ->
    receive
        {'$gen_cast', {append, Unit}} -> add_received(add(Unit, State))
    after 0 -> State
    end.

await_callbacks(#state{notifying = Notifying} = State, _) when map_size(Notifying) =:= 0 -> State;
await_callbacks(#state{notifying = Notifying} = State, Deadline) ->
    receive
        {'DOWN', Monitor, process, _, _} when is_map_key(Monitor, Notifying) ->
            {{_, Cost}, Left} = maps:take(Monitor, Notifying),
            await_callbacks(release(Cost, State#state{notifying = Left}), Deadline)
    after left(Deadline) -> State#state{notifying = #{}}
    end.

%% @private
-spec terminate(term(), #state{}) -> ok.
terminate(_, #state{name = Name, settings = #{drain := Drain}} = State) ->
    ok = millrace_names:unregister_name(Name),
    %% Drains for every reason, because the process that called `start_link' may have returned or crashed.
    _ = give_up(drain(pump(seal(close(State))), deadline(Drain))),
    ok.

drain(State, Deadline) ->
    case is_drained(State) orelse left(Deadline) =:= 0 of
        true -> State;
        false ->
            receive
                {'$gen_cast', Message} -> drain(drained(handle_cast(Message, State)), Deadline);
                {'$gen_call', From, Request} -> drain(drained(handle_call(Request, From, State)), Deadline);
                Message -> drain(drained(handle_info(Message, State)), Deadline)
            after left(Deadline) -> State
            end
    end.

drained({noreply, State}) -> State;
drained({stop, normal, State}) -> State.
