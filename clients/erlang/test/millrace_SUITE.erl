%% The client against a server of its own, started from MILLRACE_BINARY and killed where a test wants it.
-module(millrace_SUITE).
-include_lib("common_test/include/ct.hrl").
-include_lib("stdlib/include/assert.hrl").
-include_lib("public_key/include/public_key.hrl").
-compile([export_all, nowarn_export_all]).

-define(WITHIN, 60000).
%% `abs' raises an error for this number in SQL.
-define(OVERFLOW, (-(1 bsl 63))).
-define(NUMBERS, "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers) ").

all() ->
    [values_come_back, a_cursor_in_the_middle_of_a_page, problems_are_facts, a_producer_keeps_order,
     a_full_buffer_is_said, stop_ends_without_a_server, the_tree_outlives_the_server,
     a_later_producer_puts_the_earlier_out, verdicts, long_work_is_kept, a_handler_that_hangs,
     settled_by_somebody_else, supervisors_drain, tls, events, bad_options_are_errors,
     a_rejected_record_fails_alone, appends_during_stop_are_stored_or_rejected, a_callback_can_append,
     bad_verdicts_do_not_stop_the_consumer, large_numbers_round_trip, a_linked_exit_fails_one_message,
     a_filtered_read_resumes_after_empty_pages, a_filter_is_never_ignored, statements_return_exact_rows,
     a_streamed_result_is_complete_or_an_error, views_are_managed_read_and_followed,
     a_table_is_read_and_followed, a_request_is_not_retried_after_the_server_may_have_forgotten_it,
     a_pipeline_is_updated_and_rebuilt, readers_and_consumers_end_at_a_close].

suite() -> [{timetrap, {seconds, 120}}].

init_per_suite(Config) ->
    {ok, _} = application:ensure_all_started(millrace),
    [{server, start_server(folder(Config, "shared"), free_port(), [])} | Config].

end_per_suite(Config) -> kill_server(?config(server, Config)).

init_per_testcase(Case, Config) ->
    {_, Url} = ?config(server, Config),
    ok = millrace:start_client(here, #{urls => [Url]}),
    Stream = atom_to_binary(Case),
    {ok, _} = millrace:ensure_stream(here, Stream, #{shards => 2}),
    [{stream, Stream} | Config].

end_per_testcase(_, _) ->
    [_ = millrace:stop(Name, 1000) || {Name, _, _, _} <- supervisor:which_children(millrace_sup), Name =/= here],
    ok = millrace:stop(here).

%%% Requests

values_come_back(Config) ->
    Stream = ?config(stream, Config),
    Values = [
        #{<<"a">> => [1, 2.5, null, true]}, <<"text é"/utf8>>, <<>>, {bytes, <<"text/plain">>, <<255, 0>>}, 1 bsl 80],
    {ok, #{appended := 5}} = millrace:append(here, Stream, [#{key => <<"k">>, value => Value} || Value <- Values]),
    {ok, _} = millrace:append(here, Stream, #{
        key => <<"k">>, value => {json, <<"{\"b\" : 1.50}">>}, headers => #{<<"trace">> => <<"x">>}}),
    See = fun(Record, Seen) -> {ok, [Record | Seen]} end,
    {ok, Records, _} = millrace:fold(here, Stream, See, [], #{}),
    ?assertEqual(Values ++ [#{<<"b">> => 1.5}], [Value || #{value := Value} <- lists:reverse(Records)]),
    ?assertMatch([#{headers := #{<<"trace">> := <<"x">>}, key := <<"k">>, offset := 5} | _], Records),
    {ok, [#{value := Text} | _], _} = millrace:fold(here, Stream, See, [], #{values => json}),
    ?assertEqual({json, <<"{\"b\" : 1.50}">>}, Text),
    %% What was read can be appended as it stands.
    {ok, _} = millrace:append(here, Stream, [maps:with([key, value, headers], Record) || Record <- Records]).

readers_and_consumers_end_at_a_close(_) ->
    Stream = <<"short.job">>,
    Record = #{key => <<"a/b">>, value => 1},
    {ok, _} = millrace:append(here, Stream, Record, #{create => #{idle_ttl => <<"1h">>}}),
    {ok, _} = millrace:append(here, Stream, Record#{value := 2}, #{close => true}),
    {ok, #{<<"closed">> := true}} = millrace:close_stream(here, Stream),
    ?assertMatch({error, #{code := stream_closed, retryable := false}}, millrace:append(here, Stream, Record)),
    ?assertMatch({ok, #{value := 2}}, millrace:last_record(here, Stream, <<"a/b">>)),
    ?assertMatch({error, #{code := record_not_found}}, millrace:last_record(here, Stream, <<"c">>)),
    Collect = fun(Item, Seen) -> {ok, Seen ++ [Item]} end,
    ?assertMatch({ok, [#{value := 1}, #{value := 2}], _}, millrace:fold(here, Stream, Collect, [], #{follow => true})),
    {ok, Events, _} = millrace:fold_streams(here, [Stream], Collect, [], #{follow => true}),
    ?assertMatch([{stream, Stream, _}, {record, Stream, #{value := 1}}, {record, _, _}, {closed, Stream, _}], Events),
    ?assertMatch({ok, Events, _}, millrace:fold_streams(here, {prefix, "short."}, Collect, [], #{})),
    {ok, _} = millrace:ensure_subscription(here, Stream, #{stream => Stream, start => earliest}),
    Test = self(),
    Handler = fun(#{value := Value}) -> Test ! {handled, Value, self()}, receive continue -> ack end end,
    ok = millrace:start_consumer(short, #{client => here, subscription => Stream, handler => Handler}),
    Monitor = monitor(process, millrace_names:whereis_name(short)),
    [receive {handled, Value, Worker} -> Worker ! continue end || Value <- [1, 2]],
    receive {'DOWN', Monitor, process, _, Reason} -> ?assertEqual(normal, Reason) end.

a_cursor_in_the_middle_of_a_page(Config) ->
    Stream = ?config(stream, Config),
    {ok, _} = millrace:append(here, Stream, [#{key => integer_to_binary(N), value => N} || N <- lists:seq(1, 50)]),
    ?assertEqual(lists:seq(1, 50), lists:sort(by_seven(Stream, #{}))).

by_seven(Stream, Options) ->
    See = fun
        (#{value := N}, Seen) when length(Seen) =:= 6 -> {stop, [N | Seen]};
        (#{value := N}, Seen) -> {ok, [N | Seen]}
    end,
    case millrace:fold(here, Stream, See, [], Options) of
        {ok, Seen, Cursor} when length(Seen) =:= 7 -> Seen ++ by_seven(Stream, #{cursor => Cursor, page => 20});
        {ok, Seen, _} -> Seen
    end.

problems_are_facts(_) ->
    {error, Failure} = millrace:append(here, <<"nowhere">>, #{value => 1}),
    ?assertMatch(#{code := stream_not_found, status := 404, applied := no, retryable := false}, Failure),
    ?assertMatch(<<"stream_not_found: ", _/binary>>, unicode:characters_to_binary(millrace:format_error(Failure))),
    %% All that the contract knows are atoms.
    {ok, Contract} = millrace:call(here, get, "/openapi.yaml"),
    [_, Codes] = string:split(Contract, "\nx-problem-codes:\n"),
    {match, Known} = re:run(Codes, "^  (\\w+): \\{ status", [global, multiline, {capture, all_but_first, binary}]),
    ?assertEqual([], [Code || [Code] <- Known] -- [atom_to_binary(Code) || Code <- millrace_client:codes()]),
    ?assertMatch({error, {already_started, _}}, millrace:start_client(here, #{urls => ["http://localhost"]})),
    ?assertMatch({error, _}, millrace:start_client({any, "term"}, #{urls => ["localhost"]})).

%%% Queries and views

views_are_managed_read_and_followed(Config) ->
    Stream = ?config(stream, Config),
    Append = fun(Key, Value) -> {ok, _} = millrace:append(here, Stream, #{key => Key, value => Value}) end,
    [Append(Key, #{n => 1}) || Key <- [<<"a/b">>, <<"c">>, <<"d">>]],
    View = {view, <<"current">>},
    {ok, _} = millrace_views:ensure(here, View, #{sql => <<"SELECT * FROM ", Stream/binary, " GROUP BY _key">>}),
    ?assertEqual({ok, #{<<"n">> => 1}}, millrace_views:row(here, <<"current">>, <<"a/b">>, #{fresh => true})),
    ?assertMatch({error, #{code := row_not_found}}, millrace_views:row(here, <<"current">>, 5)),
    Keys = fun(Key, _, Before) -> {ok, Before ++ [Key]} end,
    ?assertEqual(
        {ok, [<<"a/b">>, <<"c">>, <<"d">>]}, millrace_views:fold_rows(here, <<"current">>, Keys, [], #{page => 2})),
    Copy = fun
        (snapshot, _) -> {ok, #{}};
        (ready, Rows) -> Append(<<"c">>, null), {ok, Rows};
        ({row, Key, null}, Rows) -> {stop, maps:remove(Key, Rows)};
        ({row, Key, Value}, Rows) -> {ok, Rows#{Key => Value}}
    end,
    {ok, Copied, Cursor} = millrace_views:follow(here, <<"current">>, Copy, none, #{page => 2}),
    ?assertEqual([<<"a/b">>, <<"d">>], lists:sort(maps:keys(Copied))),
    Append(<<"e">>, #{n => 2}),
    Next = fun(ready, Acc) -> {ok, Acc}; (Event, _) -> {stop, Event} end,
    ?assertMatch(
        {ok, {row, <<"e">>, _}, _}, millrace_views:follow(here, <<"current">>, Next, none, #{cursor => Cursor})),
    ?assertEqual({ok, current}, millrace_views:staleness(here, <<"current">>)),
    ?assertMatch({ok, #{<<"desired_state">> := <<"paused">>}}, millrace_views:pause(here, View)),
    ?assertEqual({ok, {stale, <<"paused">>}}, millrace_views:staleness(here, <<"current">>)),
    ?assertEqual({ok, [<<"a/b">>, <<"d">>, <<"e">>]}, millrace_views:fold_rows(here, <<"current">>, Keys, [], #{})),
    Append(<<"e">>, #{n => 3}),
    ?assertEqual({ok, {stale, <<"paused">>}}, millrace_views:staleness(here, <<"current">>)),
    ?assertMatch({error, #{code := view_stopped}}, millrace_views:row(here, <<"current">>, <<"e">>)),
    ?assertEqual({ok, #{<<"n">> => 2}}, millrace_views:row(here, <<"current">>, <<"e">>, #{fresh => false})),
    Sum = <<"SELECT sum(n) FROM \"current\"">>,
    ?assertMatch({error, #{code := view_stopped}}, millrace:sql(here, Sum)),
    ?assertMatch({ok, #{rows := [[4]]}}, millrace:sql(here, Sum, #{fresh => false})),
    ?assertMatch({ok, snapshot, none}, millrace_views:follow(here, <<"current">>, Next, none, #{})),
    ?assertMatch({ok, #{<<"desired_state">> := <<"running">>}}, millrace_views:resume(here, View)),
    {ok, _} = millrace_views:reset(here, View),
    ?assertMatch({ok, [#{<<"name">> := <<"current">>}]}, millrace_views:list(here, view)),
    {ok, _} = millrace_views:delete(here, View),
    ?assertMatch({error, #{code := view_not_found}}, millrace_views:status(here, View)).

a_table_is_read_and_followed(_) ->
    Table = <<"prices">>,
    {ok, #{<<"table">> := true}} = millrace:ensure_stream(here, Table, #{table => true}),
    {ok, _} = millrace:append(here, Table, #{key => <<"tea">>, value => #{cents => 400}}),
    ?assertEqual({ok, #{<<"cents">> => 400}}, millrace_views:row(here, Table, <<"tea">>, #{fresh => true})),
    Handle = fun
        (ready, Events) ->
            {ok, _} = millrace:append(here, Table, #{key => <<"tea">>, value => #{<<"_ab_cdc_deleted_at">> => 1}}),
            {ok, Events};
        ({row, _, null} = Event, Events) -> {stop, Events ++ [Event]};
        (Event, Events) -> {ok, Events ++ [Event]}
    end,
    ?assertMatch(
        {ok, [snapshot, {row, <<"tea">>, #{<<"cents">> := 400}}, {row, <<"tea">>, null}], _},
        millrace_views:follow(here, Table, Handle, [], #{})).

a_pipeline_is_updated_and_rebuilt(Config) ->
    Stream = ?config(stream, Config),
    [{ok, _} = millrace:append(here, Stream, #{key => <<"a">>, value => #{n => N}}) || N <- [1, 2]],
    {Query, View} = {{query, <<"copy">>}, {view, <<"total">>}},
    {ok, _} = millrace_views:ensure(here, Query, #{sql => <<"SELECT * FROM ", Stream/binary>>, into => <<"copied">>}),
    {ok, _} = millrace_views:ensure(here, View, #{sql => <<"SELECT sum(n) n FROM copied">>, tables => [<<"copied">>]}),
    ?assertEqual({ok, #{<<"n">> => 2}}, millrace_views:row(here, <<"total">>, [], #{fresh => true})),
    Target = #{<<"stream">> => <<"copied.dead">>},
    ?assertMatch({ok, #{<<"dead_letter">> := Target}}, millrace_views:update(here, Query, #{dead_letter => Target})),
    {ok, _} = millrace_views:pause(here, Query),
    ?assertEqual({ok, {stale, <<"upstream">>}}, millrace_views:staleness(here, <<"total">>, #{fresh => true})),
    {ok, _} = millrace:append(here, Stream, #{key => <<"a">>, value => #{n => 3}}),
    ?assertEqual({ok, {stale, <<"upstream">>}}, millrace_views:staleness(here, <<"total">>, #{fresh => true})),
    ?assertMatch({error, #{code := force_required}}, millrace_views:reset(here, Query)),
    {ok, _} = millrace_views:reset(here, Query, #{force => true}),
    {ok, _} = millrace_views:pause(here, View),
    ?assertMatch({error, #{code := force_required}}, millrace_views:rebuild(here, View, #{start => <<"tail">>})),
    {ok, _} = millrace_views:rebuild(here, View, #{start => <<"tail">>}, #{force => true}),
    {ok, _} = millrace_views:rebuild(here, View, #{}),
    ?assertMatch({ok, #{<<"replacement">> := _}}, millrace_views:rebuild(here, View, #{tables => null})),
    {ok, Cancelled} = millrace_views:rebuild(here, View, #{}),
    ?assertNot(is_map_key(<<"replacement">>, Cancelled)),
    [{ok, _} = millrace_views:delete(here, Resource) || Resource <- [View, Query]].

%%% Filters and SQL

a_filtered_read_resumes_after_empty_pages(Config) ->
    Stream = ?config(stream, Config),
    %% A page ends after 1,000 skipped records, so the first page has no match.
    Numbers = lists:duplicate(1001, ?OVERFLOW) ++ lists:seq(1, 60),
    {ok, _} = millrace:append(here, Stream, [#{key => <<"k">>, value => #{n => N, other => 0}} || N <- Numbers]),
    Test = self(),
    Options = #{
        where => "abs(n) % 2 + 0 = 0 AND typo IS NULL", select => <<"n">>,
        on_skipped => fun(#{offset := Offset, message := <<_, _/binary>>}) -> Test ! {skipped, Offset} end,
        on_warning => fun(Warning) -> Test ! {warning, Warning} end},
    {ok, Seen, Cursor} = millrace:fold(here, Stream, fun
        (#{value := Value}, []) -> {ok, [Value]};
        (#{value := Value}, Before) -> {stop, Before ++ [Value]}
    end, [], Options),
    ?assertEqual(lists:seq(0, 1000), received(skipped)),
    ?assertMatch([{_, _}], [binary:match(Warning, <<"typo">>) || Warning <- received(warning)]),
    Add = fun(#{value := Value}, Before) -> {ok, Before ++ [Value]} end,
    {ok, All, _} = millrace:fold(here, Stream, Add, Seen, Options#{cursor => Cursor}),
    ?assertEqual([#{<<"n">> => N} || N <- lists:seq(2, 60, 2)], All),
    ?assertEqual([], received(skipped)),
    {ok, [_], First} = millrace:fold(here, Stream, fun(Record, []) -> {stop, [Record]} end, [], Options),
    ?assertMatch({ok, [#{value := #{<<"n">> := 4}} | _], _},
                 millrace_reader:next(millrace_reader:new(here, Stream, Options#{cursor => First, follow => true}))).

received(Tag) ->
    receive {Tag, Value} -> [Value | received(Tag)]
    after 0 -> []
    end.

a_filter_is_never_ignored(Config) ->
    Stream = ?config(stream, Config),
    Ignore = fun(_, Acc) -> {ok, Acc} end,
    ?assertMatch({error, #{code := invalid_sql, clause := <<"where">>, position := 6}, _, _},
                 millrace:fold(here, Stream, Ignore, [], #{where => <<"'é' > > 1"/utf8>>})),
    ?assertMatch({error, #{code := bad_parameter}, _, _}, millrace:fold(here, Stream, Ignore, [], #{where => <<>>})),
    ?assertMatch({error, #{code := bad_option, option := where}}, millrace:sql(here, "SELECT 1", #{where => "n"})),
    {ok, _} = millrace:append(here, Stream, [#{value => #{n => N, other => 0}} || N <- [1, 2]]),
    {ok, _} = millrace:ensure_subscription(here, Stream, #{stream => Stream, where => <<"n > 1">>, select => <<"n">>}),
    Test = self(),
    Options = #{client => here, subscription => Stream, handler => fun(#{value := Value}) -> Test ! Value, ack end},
    Watch = fun(Event, _) ->
        _ = [Test ! mismatch || string:find(logger_formatter:format(Event, #{}), "filter_mismatch") =/= nomatch],
        ignore
    end,
    ok = logger:add_primary_filter(mismatch, {Watch, none}),
    ok = millrace:start_consumer(wrong, Options#{where => <<"n > 2">>}),
    ?assertEqual(mismatch, receive Next when Next =:= mismatch; is_map(Next) -> Next after ?WITHIN -> none end),
    ok = logger:remove_primary_filter(mismatch),
    ok = millrace:start_consumer(right, Options#{where => "n > 1"}),
    ?assertEqual(#{<<"n">> => 2}, receive #{} = First -> First end).

statements_return_exact_rows(Config) ->
    Stream = ?config(stream, Config),
    Values = [(1 bsl 63) - 1, 0.1, <<"é\n\n'"/utf8>>, null],
    {ok, _} = millrace:append(here, Stream, [#{key => <<"k">>, value => #{n => Value}} || Value <- Values]),
    Statement = ["SELECT n, typo FROM ", Stream, " WHERE _key = :key ORDER BY _offset"],
    Options = #{params => #{key => <<"k">>}},
    {ok, #{rows := Rows} = Result} = millrace:sql(here, Statement, Options),
    ?assertEqual([[Value, null] || Value <- Values], Rows),
    ?assertMatch(#{columns := [<<"n">>, <<"typo">>], warnings := [_ | _], scanned_records := 4}, Result),
    Add = fun(Row, [<<"n">>, <<"typo">>], Before) -> {ok, Before ++ [Row]} end,
    ?assertEqual({ok, Rows, maps:remove(rows, Result)}, millrace:fold_sql(here, Statement, Add, [], Options)),
    ?assertMatch({ok, #{rows := [[9007199254740993]]}}, millrace:sql(here, "SELECT ?", #{params => [1 bsl 53 + 1]})),
    ?assertMatch({error, #{clause := <<"sql">>, position := 14}}, millrace:sql(here, "SELECT 1 FROM FROM")),
    ?assertMatch({error, #{code := bad_option}}, millrace:sql(here, "SELECT ?", #{params => [self()]})).

a_streamed_result_is_complete_or_an_error(Config) ->
    Count = fun([N | _], Before) when N =:= Before + 1 -> {ok, N} end,
    Long = ?NUMBERS "SELECT n FROM numbers LIMIT 10001",
    ?assertMatch({ok, 10001, #{row_count := 10001}}, millrace:fold_sql(here, Long, Count, 0, #{})),
    Failing = ?NUMBERS "SELECT n, abs(-9223372036854755808 - n) FROM numbers",
    ?assertMatch({error, #{code := sql_failed}, Rows} when Rows > 0, millrace:fold_sql(here, Failing, Count, 0, #{})),
    {_, Url} = Server = start_server(folder(Config, "sql"), free_port(), ["--sql-statements-max", "1"]),
    ok = millrace:start_client(own, #{urls => [Url]}),
    %% Each statement can start only after the one before it has been cancelled.
    Endless = ?NUMBERS "SELECT n, printf('%2000s', n) FROM numbers",
    ?assertEqual({ok, 1, stopped}, millrace:fold_sql(own, Endless, fun([N, _], _) -> {stop, N} end, 0, #{})),
    ?assertThrow(mine, millrace:fold_sql(own, Endless, fun(_, _) -> throw(mine) end, 0, #{})),
    Kill = fun(Row, Before) ->
        _ = [kill_server(Server) || Before =:= 0],
        Count(Row, Before)
    end,
    ?assertMatch({error, #{code := incomplete_result}, _}, millrace:fold_sql(own, Endless, Kill, 0, #{})).

%%% Producers

a_producer_keeps_order(Config) ->
    Stream = ?config(stream, Config),
    ok = millrace:start_producer({Stream, 1}, #{
        client => here, stream => Stream, batch_records => 50, compression => gzip}),
    Test = self(),
    _ = [ok = millrace_producer:append_async({Stream, 1}, #{key => <<(N rem 5)>>, value => N}, case N rem 3 of
        0 -> none;
        1 -> {Test, N};
        2 -> fun(Result) -> Test ! {millrace, N, Result} end
    end) || N <- lists:seq(1, 3000)],
    ?assertMatch({ok, #{appended := _}}, millrace_producer:append({Stream, 1}, [#{value => -1}, #{value => -2}])),
    ok = millrace_producer:flush({Stream, 1}, ?WITHIN),
    _ = [receive {millrace, N, Result} -> {ok, _} = Result after 0 -> error({untold, N}) end
         || N <- lists:seq(1, 3000), N rem 3 =/= 0],
    {ok, ByKey, _} = millrace:fold(here, Stream, fun(#{key := Key, value := N}, Seen) ->
        {ok, Seen#{Key => [N | maps:get(Key, Seen, [])]}}
    end, #{}, #{}),
    ?assertEqual([-2, -1], map_get(undefined, ByKey)),
    _ = [?assertEqual(lists:seq(3000 - (5 - K) rem 5, 1, -5), map_get(<<K>>, ByKey)) || K <- [0, 1, 2, 3, 4]],
    %% One that is wrong fails where it is appended, and not with its neighbours.
    ?assertMatch({error, #{code := bad_record}}, millrace_producer:append_async({Stream, 1}, #{value => {json, "{"}})),
    ok = millrace:stop({Stream, 1}),
    ?assertMatch({error, #{code := closed}}, millrace_producer:append({Stream, 1}, #{value => 1})).

a_full_buffer_is_said(Config) ->
    %% Nobody listens there.
    ok = millrace:start_client(gone, #{urls => [url(free_port())]}),
    ok = millrace:start_producer(p, #{client => gone, stream => <<"s">>, buffer_bytes => 10000, give_up_after => 300}),
    Fill = fun Fill(N) ->
        case millrace_producer:append_async(p, #{value => binary:copy(<<"x">>, 900)}, none, 0) of
            ok -> Fill(N + 1);
            {error, #{code := buffer_full}} -> N
        end
    end,
    ?assertEqual(9, Fill(0)),
    Large = #{value => binary:copy(<<"x">>, 900)},
    ?assertMatch({error, #{code := buffer_full}}, millrace_producer:append_async(p, Large, none, 20)),
    %% A caller that waits for space learns that the buffered records have failed.
    ?assertMatch({error, #{code := records_lost, applied := no}}, millrace_producer:append_async(p, Large)),
    ?assertMatch({error, #{code := unreachable, records := 9}}, millrace_producer:flush(p, ?WITHIN)),
    ?assertEqual(ok, millrace_producer:append_async(p, Large, {self(), last})),
    receive {millrace, last, Result} -> ?assertMatch({error, #{code := unreachable, applied := no}}, Result) end,
    ?assertMatch({error, #{code := unreachable, records := 1}}, millrace_producer:flush(p, ?WITHIN)),
    ?assertEqual(ok, millrace_producer:flush(p, ?WITHIN)),
    Config.

a_request_is_not_retried_after_the_server_may_have_forgotten_it(_) ->
    {ok, Silent} = gen_tcp:listen(0, [{ip, loopback}]),
    {ok, Port} = inet:port(Silent),
    ok = millrace:start_client(silent, #{urls => [url(Port)]}),
    Request = #{method => <<"POST">>, path => <<"/v1/streams/s/records">>, headers => [], body => <<"1">>},
    {error, #{applied := 'maybe', detail := Detail}} =
        millrace_client:request(silent, Request, #{timeout => 100, deduplicated_for => 300}),
    ?assertNotEqual(nomatch, string:find(Detail, "could create duplicates")).

stop_ends_without_a_server(_) ->
    ok = millrace:start_client(gone, #{urls => [url(free_port())]}),
    ok = millrace:start_producer(p, #{client => gone, stream => <<"s">>}),
    ok = millrace:start_consumer(c, #{client => gone, subscription => <<"w">>, handler => fun(_) -> ack end}),
    _ = [ok = millrace_producer:append_async(p, #{value => N}, {self(), N}) || N <- [1, 2]],
    ?assertMatch({error, #{code := timeout}}, millrace_producer:flush(p, 10)),
    ?assertMatch({error, #{code := closed, records := 2}}, millrace:stop(p, 50)),
    _ = [receive {millrace, N, {error, #{code := closed}}} -> ok end || N <- [1, 2]],
    ?assertEqual(ok, millrace:stop(c)).

%% Processes stay the same ones, and what was not done before the kill is done after it.
the_tree_outlives_the_server(Config) ->
    Folder = folder(Config, "killed"),
    Port = free_port(),
    First = {_, Url} = start_server(Folder, Port, []),
    ok = millrace:start_client(there, #{urls => [Url]}),
    {ok, _} = millrace:ensure_stream(there, <<"s">>, #{}),
    {ok, _} = millrace:ensure_subscription(there, <<"w">>, #{stream => <<"s">>, backoff => [<<"100ms">>]}),
    Test = self(),
    ok = millrace:start_producer(p, #{client => there, stream => <<"s">>}),
    ok = millrace:start_consumer(c, #{client => there, subscription => <<"w">>, handler => fun(#{value := N}) ->
        Test ! {done, N},
        ack
    end}),
    Before = lists:sort(supervisor:which_children(millrace_sup)),
    {ok, _} = millrace_producer:append(p, #{value => 1}),
    receive {done, 1} -> ok end,
    ok = kill_server(First),
    ok = millrace_producer:append_async(p, #{value => 2}),
    Second = start_server(Folder, Port, []),
    receive {done, 2} -> ok end,
    ?assertEqual(Before, lists:sort(supervisor:which_children(millrace_sup))),
    ok = millrace:stop(c),
    ok = millrace:stop(p),
    kill_server(Second).

a_later_producer_puts_the_earlier_out(Config) ->
    Options = #{client => here, stream => ?config(stream, Config), producer_id => <<"gateway-7">>},
    ok = millrace:start_producer(a, Options),
    {ok, _} = millrace_producer:append(a, #{value => 1}),
    timer:sleep(2), % epochs are times
    ok = millrace:start_producer(b, Options),
    {ok, _} = millrace_producer:append(b, #{value => 2}),
    _ = [?assertMatch({error, #{code := stale_producer}}, millrace_producer:append(a, #{value => 3})) || _ <- [1, 2]],
    {ok, _} = millrace_producer:append(b, #{value => 4}).

%%% Consumers, and a supervisor's tree

subscription(Config, Settings) ->
    Name = ?config(stream, Config),
    Default = #{stream => Name, backoff => [<<"50ms">>]},
    {ok, _} = millrace:ensure_subscription(here, Name, maps:merge(Default, Settings)),
    Name.

init({tree, Children}) -> {ok, {#{strategy => rest_for_one}, Children}};
init(Test) -> {ok, {Test, ets:new(seen, [public])}}.

handle_message(#{value := Value}, {Test, Seen}) ->
    Test ! {begun, Value},
    case {Value, ets:insert_new(Seen, {Value})} of
        {<<"crash">>, true} -> error(on_purpose);
        {<<"nak">>, true} -> nak;
        {<<"nak later">>, true} -> {nak, 10};
        {<<"nonsense">>, true} -> nonsense;
        {<<"term">>, _} -> {term, <<"never">>};
        _ -> ack
    end.

verdicts(Config) ->
    Dead = <<"verdicts.dead">>,
    {ok, _} = millrace:ensure_stream(here, Dead, #{}),
    Name = subscription(Config, #{dead_letter => #{stream => Dead}}),
    ok = millrace:start_consumer(c, #{
        client => here, subscription => Name, handler => {?MODULE, self()}, parallel => 3, consumer => <<"me">>}),
    Again = [<<"crash">>, <<"nak">>, <<"nak later">>, <<"nonsense">>],
    {ok, _} = millrace:append(here, Name, [
        #{value => Value, key => <<"same">>} || Value <- [<<"ack">>, <<"term">> | Again] ++ [<<"last">>]]),
    %% Of one key, so each waits until the one before it is done.
    Wanted = [<<"ack">>, <<"term">>] ++ [Value || Value <- Again, _ <- [1, 2]] ++ [<<"last">>],
    ?assertEqual(Wanted, [receive {begun, Value} -> Value end || _ <- Wanted]),
    See = fun(#{value := Value}, _) -> {stop, Value} end,
    {ok, Dropped, _} = millrace:fold(here, Dead, See, none, #{follow => true}),
    ?assertEqual(<<"term">>, Dropped),
    ok = millrace:stop(c),
    {ok, #{<<"status">> := Status}} = millrace:call(here, get, ["/v1/subscriptions/", Name]),
    ?assertMatch(#{<<"in_flight">> := 0, <<"backlog">> := #{<<"records">> := <<"0">>}}, Status).

long_work_is_kept(Config) ->
    Name = subscription(Config, #{ack_deadline => <<"4s">>}),
    Test = self(),
    ok = millrace:start_consumer(c, #{client => here, subscription => Name, handler => fun(Message) ->
        Test ! {begun, self()},
        receive go_on -> ok end,
        Test ! {settled, millrace_consumer:settle(Message, ack)},
        ack
    end, parallel => 2}),
    {ok, _} = millrace:append(here, Name, #{value => 1}),
    Handler = receive {begun, Pid} -> Pid end,
    until_extended(Name, deadline_of(Name)),
    Handler ! go_on,
    receive {settled, Result} -> ?assertEqual(ok, Result) end,
    receive {begun, _} -> error(begun_twice) after 0 -> ok end.

deadline_of(Name) ->
    {ok, #{<<"items">> := [#{<<"deadline">> := Deadline}]}} = millrace:call(
        here, get, ["/v1/subscriptions/", Name, "/in_flight"]),
    calendar:rfc3339_to_system_time(binary_to_list(Deadline), [{unit, millisecond}]).

%% What the server says of one and the same deadline may differ by a millisecond.
until_extended(Name, First) ->
    case deadline_of(Name) - First of
        Longer when Longer > 1000 -> ok;
        Same when abs(Same) =< 1000 ->
            timer:sleep(50),
            until_extended(Name, First)
    end.

a_handler_that_hangs(Config) ->
    Name = subscription(Config, #{}),
    Test = self(),
    ok = millrace:start_consumer(c, #{client => here, subscription => Name, handler_timeout => 100, handler => fun
        (#{delivery := 1}) -> timer:sleep(infinity);
        (#{delivery := 2}) ->
            Test ! done,
            ack
    end}),
    {ok, _} = millrace:append(here, Name, #{value => 1}),
    receive done -> ok end.

%% A key waits for a message that somebody else settles; other keys go on.
settled_by_somebody_else(Config) ->
    Name = subscription(Config, #{}),
    Test = self(),
    ok = millrace:start_consumer(c, #{client => here, subscription => Name, handler => fun(Message) ->
        Test ! Message,
        later
    end}),
    {ok, _} = millrace:append(here, Name, [#{key => Key, value => Key} || Key <- [<<"a">>, <<"a">>, <<"b">>]]),
    {First, Other} = receive #{offset := _, key := <<"a">>} = A -> receive #{key := <<"b">>} = B -> {A, B} end end,
    receive #{key := _} = Early -> error({early, Early}) after 50 -> ok end,
    ?assertEqual(ok, millrace_consumer:settle(First, ack)),
    Next = receive #{key := <<"a">>} = Second -> Second end,
    _ = [?assertEqual(ok, millrace_consumer:settle(Message, ack)) || Message <- [Next, Other]],
    ?assertEqual(stale, millrace_consumer:settle(Other, ack)).

%% As children of somebody else's supervisor, which ends them in the order that it is used to.
supervisors_drain(Config) ->
    Name = subscription(Config, #{}),
    Test = self(),
    {_, Url} = ?config(server, Config),
    {ok, Tree} = supervisor:start_link(?MODULE, {tree, [
        millrace:client_spec(own, #{urls => [Url], token => <<"secret">>}),
        millrace:producer_spec(p, #{client => own, stream => Name}),
        millrace:consumer_spec(c, #{client => own, subscription => Name, handler => fun(#{value := N}) ->
            Test ! {begun, N},
            timer:sleep(200),
            ack
        end})]}),
    ?assertEqual(nomatch, string:find(io_lib:format("~p", [supervisor:get_childspec(Tree, own)]), "secret")),
    {ok, _} = millrace_producer:append(p, #{value => 0}),
    receive {begun, 0} -> ok end,
    _ = [ok = millrace_producer:append_async(p, #{value => N}) || N <- lists:seq(1, 100)],
    true = unlink(Tree),
    Watch = monitor(process, Tree),
    true = exit(Tree, shutdown),
    receive {'DOWN', Watch, process, _, _} -> ok end,
    {ok, Count, _} = millrace:fold(here, Name, fun(_, N) -> {ok, N + 1} end, 0, #{}),
    ?assertEqual(101, Count),
    {ok, #{<<"status">> := Status}} = millrace:call(here, get, ["/v1/subscriptions/", Name]),
    ?assertMatch(#{<<"in_flight">> := 0, <<"counts">> := #{<<"acked">> := <<"1">>}}, Status).

%%% Mistakes

bad_options_are_errors(Config) ->
    Stream = ?config(stream, Config),
    Client = #{urls => ["http://localhost"]},
    Producer = #{client => here, stream => Stream},
    Consumer = #{client => here, subscription => Stream, handler => fun(_) -> ack end},
    Fold = fun(_, Options) ->
        {error, Failure, none, none} = millrace:fold(here, Stream, fun(_, _) -> {stop, found} end, none, Options),
        {error, Failure}
    end,
    Cases = [
        {fun millrace:start_client/2, Client, [{urls, "http://localhost"}, {token, 7}, {timeout, 1.5}, {url, "a"}]},
        {fun millrace:start_producer/2, Producer, [{stream, "s"}, {compression, zstd}, {drain, infinity}]},
        {fun millrace:start_consumer/2, Consumer, [{handler, lists}, {parallel, 0}, {ordering, <<"key">>}]},
        {Fold, #{}, [{page, 0}, {curser, <<"a">>}]}],
    _ = [?assertMatch({error, #{code := bad_option, option := Name}}, Start(x, Valid#{Name => Value}))
         || {Start, Valid, Changes} <- Cases, {Name, Value} <- Changes],
    ?assertMatch({error, #{option := client}}, millrace:start_producer(p, #{stream => Stream})),
    ?assertMatch({error, #{option := options}}, millrace:start_consumer(c, [])),
    ok = millrace:start_producer(p, maps:merge(Consumer, Producer)),
    ?assertMatch({error, #{option := notify}}, millrace_producer:append_async(p, #{value => 1}, self())),
    ?assertMatch({error, #{option := timeout}}, millrace_producer:flush(p, -1)),
    ?assertMatch({error, #{code := bad_record}}, millrace_producer:append(p, #{value => 1, header => #{}})),
    ok = millrace_producer:append_async(p, #{value => 1}, {not_registered, tag}),
    ?assertEqual(ok, millrace:stop(p)).

values(Stream) ->
    {ok, Values, _} = millrace:fold(here, Stream, fun(#{value := Value}, Seen) -> {ok, [Value | Seen]} end, [], #{}),
    lists:reverse(Values).

a_rejected_record_fails_alone(Config) ->
    Stream = ?config(stream, Config),
    ok = millrace:start_producer(p, #{client => here, stream => Stream, batch_bytes => 4000000, batch_records => 20}),
    _ = [ok = millrace_producer:append_async(p, #{key => <<"k">>, value => case N of
        110 -> binary:copy(<<"x">>, 1 bsl 20);
        _ -> N
    end}) || N <- lists:seq(1, 200)],
    ?assertMatch({error, #{code := record_too_large, records := 1}}, millrace:stop(p)),
    ?assertEqual(lists:seq(1, 200) -- [110], values(Stream)).

appends_during_stop_are_stored_or_rejected(Config) ->
    Stream = ?config(stream, Config),
    ok = millrace:start_producer(p, #{client => here, stream => Stream, buffer_bytes => 100000}),
    Test = self(),
    Append = fun Append(Count) ->
        _ = [Test ! running || Count =:= 500],
        case millrace_producer:append_async(p, #{value => Count}) of
            ok -> Append(Count + 1);
            {error, #{code := closed}} -> Test ! {accepted, Count}
        end
    end,
    Writers = [spawn_link(fun() -> Append(0) end) || _ <- [1, 2, 3]],
    receive running -> ok end,
    ok = millrace:stop(p),
    ?assertEqual(lists:sum([receive {accepted, Count} -> Count end || _ <- Writers]), length(values(Stream))).

a_callback_can_append(Config) ->
    Stream = ?config(stream, Config),
    ok = millrace:start_producer(p, #{client => here, stream => Stream}),
    Again = fun(_) -> millrace_producer:append(p, #{key => <<"k">>, value => 2}) end,
    ok = millrace_producer:append_async(p, #{key => <<"k">>, value => 1}, Again),
    ok = millrace_producer:flush(p, ?WITHIN),
    ?assertEqual([1, 2], values(Stream)).

bad_verdicts_do_not_stop_the_consumer(Config) ->
    Name = subscription(Config, #{}),
    Test = self(),
    ok = millrace:start_consumer(c, #{client => here, subscription => Name, handler => fun(Message) ->
        Test ! Message,
        later
    end}),
    {ok, _} = millrace:append(here, Name, #{value => 1}),
    Message = receive #{id := _} = Received -> Received end,
    _ = [?assertMatch({error, #{code := bad_option}}, millrace_consumer:settle(Message, Verdict))
         || Verdict <- [ok, {nak, soon}, {nak, 1 bsl 40}, {term, 7}]],
    ?assertEqual(ok, millrace_consumer:settle(Message, {term, binary:copy(<<255>>, 300)})).

%% Quick handlers get several messages at once.
a_linked_exit_fails_one_message(Config) ->
    Name = subscription(Config, #{max_deliveries => 1}),
    {ok, _} = millrace:append(here, Name, [#{value => N} || N <- lists:seq(1, 100)]),
    Test = self(),
    ok = millrace:start_consumer(c, #{client => here, subscription => Name, prefetch => 100, handler => fun
        (#{value := 50}) ->
            _ = spawn_link(erlang, exit, [on_purpose]),
            timer:sleep(infinity);
        (#{value := N}) ->
            Test ! {done, N},
            ack
    end}),
    _ = [receive {done, N} -> ok after ?WITHIN -> error({skipped, N}) end || N <- lists:seq(1, 100), N =/= 50],
    ok = millrace:stop(c),
    {ok, #{<<"status">> := Status}} = millrace:call(here, get, ["/v1/subscriptions/", Name]),
    ?assertMatch(#{<<"counts">> := #{<<"acked">> := <<"99">>}}, Status).

large_numbers_round_trip(Config) ->
    Stream = ?config(stream, Config),
    Value = [{json, <<"1e999">>}, <<"1e999">>, {json, binary:copy(<<"9">>, 500)}],
    {ok, _} = millrace:append(here, Stream, #{value => Value}),
    ?assertEqual([Value], values(Stream)).

%%% TLS, events

tls(Config) ->
    Folder = folder(Config, "tls"),
    #{server_config := Server, client_config := Client} = public_key:pkix_test_data(#{
        server_chain => #{root => [{key, {namedCurve, secp256r1}}, {digest, sha256}], intermediates => [], peer => [
            {key, {namedCurve, secp256r1}}, {digest, sha256},
            {extensions, [#'Extension'{extnID = ?'id-ce-subjectAltName', critical = false,
                                       extnValue = [{dNSName, "localhost"}]}]}]},
        client_chain => #{root => [], intermediates => [], peer => []}}),
    Write = fun(Name, Entries) ->
        Path = filename:join(Folder, Name),
        ok = file:write_file(Path, public_key:pem_encode([{Type, Der, not_encrypted} || {Type, Der} <- Entries])),
        Path
    end,
    Certificate = Write("cert.pem", [{'Certificate', proplists:get_value(cert, Server)}]),
    Key = Write("key.pem", [proplists:get_value(key, Server)]),
    Port = free_port(),
    Running = start_server(Folder, Port, ["--tls-cert", Certificate, "--tls-key", Key]),
    Url = io_lib:format("https://localhost:~b", [Port]),
    Authorities = proplists:get_value(cacerts, Client),
    ok = millrace:start_client(trusts, #{urls => [Url], tls => [{cacerts, Authorities}]}),
    {ok, _} = millrace:ensure_stream(trusts, <<"s">>, #{}),
    _ = [{ok, _} = millrace:append(trusts, <<"s">>, #{value => binary:copy(<<"x">>, 500000)}) || _ <- [1, 2]],
    ok = millrace:start_client(system, #{urls => [Url], retry_for => 100}),
    {error, #{code := unreachable, applied := no, detail := Detail}} = millrace:call(system, get, "/v1/streams"),
    ?assertNotEqual(nomatch, string:find(Detail, "TLS")),
    kill_server(Running).

%% As with an application that has telemetry.
events(Config) ->
    Test = self(),
    true = register(events, Test),
    {ok, Module, Code} = compile:forms([
        {attribute, 1, module, telemetry}, {attribute, 1, export, [{execute, 3}]},
        {function, 1, execute, 3, [{clause, 1, [{var, 1, 'E'}, {var, 1, 'M'}, {var, 1, 'F'}], [], [
            {op, 1, '!', {atom, 1, events}, {tuple, 1, [{var, 1, 'E'}, {var, 1, 'M'}, {var, 1, 'F'}]}}]}]}]),
    {module, Module} = code:load_binary(Module, "telemetry.erl", Code),
    Name = subscription(Config, #{}),
    ok = millrace:start_producer(p, #{client => here, stream => Name}),
    ok = millrace:start_consumer(c, #{client => here, subscription => Name, handler => fun(_) -> ack end}),
    {ok, _} = millrace_producer:append(p, #{value => 1}),
    receive {[millrace, request, stop], #{duration := _}, #{client := here, status := 200}} -> ok end,
    receive {[millrace, producer, stop], #{records := 1}, #{producer := p, stream := Name, result := ok}} -> ok end,
    receive {[millrace, producer, buffer], #{bytes := 0}, #{producer := p}} -> ok end,
    receive {[millrace, consumer, pull], #{messages := 1}, #{subscription := Name}} -> ok end,
    receive {[millrace, consumer, stop], #{duration := _}, #{consumer := c, result := ack}} -> ok end,
    ok = millrace:stop(c),
    true = code:delete(Module),
    _ = code:purge(Module),
    unregister(events).

%%% Servers

folder(Config, Name) ->
    Folder = filename:join(?config(priv_dir, Config), Name),
    ok = filelib:ensure_path(Folder),
    Folder.

url(Port) -> lists:flatten(io_lib:format("http://127.0.0.1:~b", [Port])).

%% Below those that the system gives to connections that go out, and held: nobody else who looks for one finds it free,
%% also while the server is down. A server may listen there all the same, for both say that they share it.
free_port() ->
    Port = 9999 + rand:uniform(22000),
    {ok, Holder} = socket:open(inet, stream, tcp),
    case socket:bind(Holder, #{family => inet, addr => loopback, port => Port}) of
        ok ->
            ok = socket:setopt(Holder, {socket, reuseaddr}, true),
            ok = socket:setopt(Holder, {otp, controlling_process}, whereis(init)),
            Port;
        {error, eaddrinuse} ->
            ok = socket:close(Holder),
            free_port()
    end.

%% It ends with this node, whatever ends that.
start_server(Folder, Port, Arguments) ->
    Binary = os:getenv("MILLRACE_BINARY", "../../.build/release/millrace"),
    Program = open_port({spawn_executable, os:find_executable("setpriv")}, [
        {args, ["--pdeathsig", "KILL", filename:absname(Binary), "serve", "--data", filename:join(Folder, "data"),
                "--listen", "127.0.0.1:" ++ integer_to_list(Port) | Arguments]},
        exit_status, stderr_to_stdout, binary]),
    {os_pid, Pid} = erlang:port_info(Program, os_pid),
    ok = wait_for(Program, Port, [], millrace_http:now_ms() + ?WITHIN),
    {Pid, url(Port)}.

wait_for(Program, Port, Said, Deadline) ->
    receive
        {Program, {data, Words}} -> wait_for(Program, Port, [Said, Words], Deadline);
        {Program, {exit_status, Status}} -> {ended, Status, unicode:characters_to_binary(Said)}
    after 10 ->
        case gen_tcp:connect({127, 0, 0, 1}, Port, []) of
            {ok, Socket} -> gen_tcp:close(Socket);
            {error, _} ->
                true = millrace_http:now_ms() < Deadline,
                wait_for(Program, Port, Said, Deadline)
        end
    end.

kill_server({Pid, _}) ->
    _ = os:cmd("kill -9 " ++ integer_to_list(Pid)),
    gone("/proc/" ++ integer_to_list(Pid)).

gone(Process) ->
    case filelib:is_dir(Process) of
        false -> ok;
        true ->
            timer:sleep(5),
            gone(Process)
    end.
