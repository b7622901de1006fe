%% Plays the scenarios of ../../scenarios with this client: commands come in as lines of JSON, and reports go out.
-module(millrace_player).

-export([main/0]).

main() ->
    {ok, _} = application:ensure_all_started(millrace),
    ok = io:setopts(standard_io, [binary, {encoding, latin1}]),
    listen().

listen() ->
    case io:get_line("") of
        Line when is_binary(Line) ->
            {ok, Command} = millrace_json:decode(Line),
            case Command of
                #{<<"play">> := <<"stop">>, <<"as">> := As} -> millrace_names:whereis_name({player, As}) ! stop;
                _ -> spawn(fun() -> play(Command) end)
            end,
            listen();
        _ ->
            case persistent_term:get(stop_gracefully, false) of
                true -> init:stop();
                false -> halt(0, [{flush, true}])
            end
    end.

play(#{<<"play">> := Play, <<"as">> := As, <<"urls">> := Urls, <<"token">> := Token} = Command) ->
    yes = millrace_names:register_name({player, As}, self()),
    Options = #{urls => Urls, timeout => ms(maps:get(<<"timeout">>, Command, 10))},
    ok = millrace:start_client(As, case Token of
        null -> Options;
        _ when is_map_key(<<"token_function">>, Command) -> Options#{token => unreliable(Token)};
        _ -> Options#{token => Token}
    end),
    try play(Play, Command) of
        End -> say(Command, End#{done => true})
    catch
        Class:Reason:Stack ->
            logger:error("~p", [{Class, Reason, Stack}]),
            timer:sleep(200),
            halt(1)
    end.

unreliable(Token) ->
    Calls = atomics:new(1, []),
    fun() ->
        case atomics:add_get(Calls, 1, 1) of
            1 -> error(identity_provider_down);
            Call when Call rem 8 =:= 0 -> exit_through_link();
            _ -> <<Token/binary, "\n">>
        end
    end.

exit_through_link() ->
    _ = spawn_link(fun() -> exit(on_purpose) end),
    timer:sleep(infinity).

bad(<<"record-size">>) -> #{value => binary:copy(<<"x">>, 2 bsl 20)};
bad(<<"body-size">>) -> #{value => binary:copy(<<"x">>, 5 bsl 20)};
bad(<<"header">>) -> #{headers => [{<<"attempt">>, 1}]};
bad(<<"headers">>) -> #{headers => maps:from_list([{integer_to_binary(N), <<>>} || N <- lists:seq(0, 64)])};
bad(<<"content-type">>) -> #{value => {bytes, <<"text/\n">>, <<>>}};
bad(<<"key">>) -> #{key => 1};
bad(<<"text">>) -> #{value => {json, <<"\"\\ud800\"">>}};
bad(<<"depth">>) -> #{value => lists:foldl(fun(_, Inner) -> [Inner] end, [], lists:seq(2, 510))};
bad(<<"names">>) -> #{value => #{1 => a, <<"1">> => b}};
bad(<<"column">>) -> #{value => #{n => <<"text">>}};
bad(none) -> #{}.

ms(Seconds) -> round(Seconds * 1000).

say(#{<<"as">> := As}, Facts) -> io:put_chars([millrace_json:encode(Facts#{as => As}), $\n]).

record(#{<<"keys">> := Keys} = Command, N) ->
    Pad = binary:copy(<<"x">>, maps:get(<<"size">>, Command, 100)),
    #{key => <<"k", (integer_to_binary(N rem Keys))/binary>>, value => #{n => N, pad => Pad}}.

resident() ->
    {ok, Status} = file:read_file("/proc/self/status"),
    {match, [Kilobytes]} = re:run(Status, "VmRSS:\\s*(\\d+)", [{capture, all_but_first, binary}]),
    binary_to_integer(Kilobytes) * 1024.

play(<<"append">>, #{<<"as">> := As, <<"stream">> := Stream, <<"records">> := Count} = Command) ->
    one_by_one(As, Stream, Command, lists:seq(0, Count - 1));
play(<<"produce">>, #{<<"as">> := As, <<"stream">> := Stream, <<"batch">> := Batch} = Command) ->
    say(Command, #{memory => resident()}),
    Name = {As, producer},
    Given = [{batch_records, Batch}] ++ [{buffer_bytes, Bytes} || #{<<"buffer">> := Bytes} <- [Command]]
        ++ [{give_up_after, ms(Seconds)} || #{<<"give_up">> := Seconds} <- [Command]],
    ok = millrace:start_producer(Name, maps:merge(
        #{client => As, stream => Stream}, maps:from_list(Given))),
    Began = erlang:monotonic_time(millisecond),
    HasFailed = atomics:new(1, []),
    Told = spawn_link(fun() -> gather(Command, [], HasFailed) end),
    First = maps:get(<<"first">>, Command, 0),
    produce(Name, Command#{<<"first">> => First}, First, Began, Told, HasFailed),
    Result = case Command of
        #{<<"interrupt">> := true} ->
            ok = supervisor:terminate_child(millrace_sup, Name),
            {error, millrace_client:failure(closed, <<"interrupted">>, 'maybe')};
        _ -> millrace:stop(Name, 150000)
    end,
    Told ! {'end', self()},
    receive ended -> ok end,
    say(Command, #{memory => resident()}),
    code(Result);
play(<<"abandon">>, #{<<"as">> := As, <<"stream">> := Stream, <<"end">> := End, <<"records">> := Count} = Command) ->
    Name = {As, producer},
    First = maps:get(<<"first">>, Command, 0),
    Numbers = lists:seq(First, First + Count - 1),
    Options = #{client => As, stream => Stream, batch_records => 5},
    Fill = fun() -> [ok = millrace_producer:append_async(Name, record(Command, N)) || N <- Numbers] end,
    case End of
        <<"child">> ->
            Player = self(),
            _ = spawn(fun() ->
                {ok, Producer} = millrace_producer:start_link(Name, Options),
                Player ! {producer, Producer},
                Fill()
            end),
            Monitor = receive {producer, Pid} -> monitor(process, Pid) end,
            receive {'DOWN', Monitor, process, _, _} -> ok end;
        <<"client">> ->
            ok = millrace:start_producer(Name, Options),
            _ = Fill(),
            ok = millrace:stop(As);
        <<"exit">> ->
            %% The client starts last, so a supervisor would stop it first.
            ok = millrace:start_producer(Name, Options#{client := late}),
            ok = millrace:start_client(late, #{urls => map_get(<<"urls">>, Command)}),
            _ = Fill(),
            persistent_term:put(stop_gracefully, true)
    end,
    say(Command, #{acknowledged => Numbers}),
    #{};
play(<<"misuse">>, #{<<"as">> := As, <<"stream">> := Stream, <<"what">> := What, <<"urls">> := Urls}) ->
    code(case What of
        <<"handler">> ->
            millrace:start_consumer(misuse, #{client => As, subscription => <<"w">>, handler => fun(_, _) -> ack end});
        <<"option">> -> millrace:start_producer(misuse, #{client => As, stream => Stream, batch_age => "100"});
        <<"unwatched">> ->
            ok = millrace:start_producer(unwatched, #{client => As, stream => <<"missing">>}),
            fun Append(ok) ->
                    timer:sleep(10),
                    Append(millrace_producer:append_async(unwatched, #{value => 1}));
                Append(Error) -> Error
            end(ok);
        <<"token">> -> millrace:start_client(misuse, #{urls => Urls, token => <<"two\nlines">>})
    end);
play(Play, #{<<"as">> := As, <<"stream">> := Stream, <<"records">> := Count} = Command)
  when Play =:= <<"read">>; Play =:= <<"tail">> ->
    Options = maps:from_list(
        [{follow, Play =:= <<"tail">>}, {page, 500}] ++ [{cursor, Cursor} || #{<<"cursor">> := Cursor} <- [Command]]
        ++ [{gaps, skip} || #{<<"gaps">> := <<"skip">>} <- [Command]]),
    See = fun(#{shard := Shard, offset := Offset, value := #{<<"n">> := N}}, Seen) ->
        say(Command, #{read => [[Shard, Offset, N]]}),
        {case Seen + 1 of
            Count -> stop;
            _ -> ok
        end, Seen + 1}
    end,
    case millrace:fold(As, Stream, See, 0, Options) of
        {ok, _, none} -> #{cursor => null};
        {ok, _, Cursor} -> #{cursor => Cursor};
        {error, Failure, _, _} -> code({error, Failure})
    end;
play(<<"consume">>, #{<<"as">> := As, <<"subscription">> := Subscription} = Command) ->
    Name = {As, consumer},
    Player = self(),
    Wanted = maps:get(<<"records">>, Command, infinity),
    Busy = ms(maps:get(<<"busy">>, Command, 0)),
    Fail = maps:get(<<"fail">>, Command, infinity),
    Raises = maps:from_list([
        {binary_to_integer(N), How} || {N, How} <- maps:to_list(maps:get(<<"raises">>, Command, #{}))]),
    {Running, Undecodable} = {atomics:new(1, []), atomics:new(1, [])},
    Levels = ets:new(levels, [public, ordered_set]),
    Handle = fun
        (#{value := #{<<"big">> := {json, <<"1e999">>}}}) ->
            ok = atomics:add(Undecodable, 1, 1),
            ack;
        (#{value := #{<<"n">> := N}}) when is_map_key(N, Raises) -> fail(map_get(N, Raises));
        (#{value := #{<<"n">> := N}, delivery := 1}) when is_integer(Fail), N rem Fail =:= 0 ->
            case Command of
                #{<<"fail_by">> := <<"cancel">>} -> exit_through_link();
                _ -> nak
            end;
        (#{value := #{<<"n">> := N}, delivery := Delivery} = Message) ->
            say(Command, #{begun => [[N, Delivery]]}),
            true = ets:insert(Levels, {atomics:add_get(Running, 1, 1)}),
            _ = [timer:sleep(Busy) || Busy > 0],
            ok = atomics:sub(Running, 1, 1),
            case millrace_consumer:settle(Message, ack) of
                ok ->
                    say(Command, #{handled => [[N, Delivery]]}),
                    Player ! {handled, N};
                _ -> ok
            end,
            ack
    end,
    ok = millrace:start_consumer(Name, #{
        client => As, subscription => Subscription, handler => Handle,
        parallel => maps:get(<<"parallel">>, Command, 1)}),
    until_handled(#{}, Wanted),
    ok = millrace:stop(Name),
    #{concurrent => ets:info(Levels, size), undecodable => atomics:get(Undecodable, 1)}.

fail(<<"plain">>) -> error(<<"no such job">>);
fail(<<"long">>) -> error(<<"first\nsecond ", (binary:copy(<<"é"/utf8>>, 1000))/binary>>);
fail(<<"invalid-text">>) -> error({<<255, 254>>, [16#D800]});
fail(<<"unprintable">>) -> error(lists:foldl(fun(N, Inner) -> {N, Inner} end, none, lists:seq(1, 200)));
fail(<<"indirect">>) ->
    _ = spawn_link(fun() -> fail(<<"plain">>) end),
    timer:sleep(infinity).

one_by_one(_, _, _, []) -> #{};
one_by_one(As, Stream, Command, [N | Rest]) ->
    case millrace:append(As, Stream, record(Command, N)) of
        {ok, _} ->
            say(Command, #{acknowledged => [N]}),
            one_by_one(As, Stream, Command, Rest);
        Failed -> code(Failed)
    end.

code(ok) -> #{};
code({error, #{code := Code} = Failure}) ->
    logger:warning("~ts", [millrace:format_error(Failure)]),
    #{code => Code}.

produce(_, #{<<"first">> := First, <<"records">> := Count}, N, _, _, _) when N =:= First + Count -> ok;
produce(Name, #{<<"batch">> := Batch} = Command, N, Began, Told, HasFailed) ->
    _ = [say(Command, #{memory => resident()}) || N rem (10 * Batch) =:= 0],
    case Command of
        #{<<"rate">> := Rate} when N rem 20 =:= 0 ->
            timer:sleep(max(0, N * 1000 div Rate - (erlang:monotonic_time(millisecond) - Began)));
        _ -> ok
    end,
    Notify = case Command of
        #{<<"callbacks_fail">> := true} ->
            fun(Result) ->
                Told ! {millrace, N, Result},
                _ = [exit_through_link() || N rem 100 =:= 50],
                _ = [error(on_purpose) || N rem 100 =:= 0]
            end;
        _ -> {Told, N}
    end,
    Bad = case maps:get(integer_to_binary(N), maps:get(<<"bad">>, Command, #{}), none) of
        <<"field">> -> #{value => {json, <<"{\"n\":", (integer_to_binary(N))/binary, ",\"undeclared\":true}">>}};
        Defect -> bad(Defect)
    end,
    _ = case millrace_producer:append_async(Name, maps:merge(record(Command, N), Bad), Notify) of
        ok -> ok;
        Error when map_size(Bad) > 0 -> Told ! {millrace, N, Error}
    end,
    case atomics:get(HasFailed, 1) =:= 1 andalso not is_map_key(<<"bad">>, Command) of
        true -> ok;
        false -> produce(Name, Command, N + 1, Began, Told, HasFailed)
    end.

%% Tells what has ended, all at once that has come.
gather(Command, Waiting, HasFailed) ->
    receive
        {millrace, N, Result} when length(Waiting) < 1000 -> gather(Command, [{N, Result} | Waiting], HasFailed)
    after 0 ->
        tell(Command, lists:reverse(Waiting), HasFailed),
        receive
            {millrace, N, Result} -> gather(Command, [{N, Result}], HasFailed);
            {'end', Player} -> Player ! ended
        end
    end.

tell(_, [], _) -> ok;
tell(Command, All, HasFailed) ->
    _ = [say(Command, #{acknowledged => Stored}) || [_ | _] = Stored <- [[N || {N, {ok, _}} <- All]]],
    lists:foreach(fun({N, #{code := Code, applied := Applied}}) ->
        ok = atomics:put(HasFailed, 1, 1),
        say(Command, #{failed => [N], code => Code, applied => Applied})
    end, [{N, Failure} || {N, {error, Failure}} <- All]).

until_handled(Done, Wanted) when map_size(Done) =:= Wanted -> ok;
until_handled(Done, Wanted) ->
    receive
        stop -> ok;
        {handled, N} -> until_handled(Done#{N => true}, Wanted)
    end.
