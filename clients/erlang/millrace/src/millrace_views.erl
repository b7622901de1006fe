%% @doc Manages continuous queries and views, and reads and follows the rows of views and tables.
%%
%% ```
%% {ok, _} = millrace_views:ensure(here, {view, <<"spend">>},
%%     #{sql => <<"SELECT user, sum(total) AS spent FROM orders GROUP BY user">>}),
%% {ok, #{<<"spent">> := Spent}} = millrace_views:row(here, <<"spend">>, <<"ada">>).
%% '''
-module(millrace_views).

-export([ensure/3, update/3, rebuild/3, rebuild/4, status/2, list/2]).
-export([pause/2, resume/2, resume/3, reset/2, reset/3, delete/2]).
-export([staleness/2, staleness/3, row/3, row/4, fold_rows/5, follow/5]).
-export_type([resource/0, event/0]).

-type resource() :: {query | view, Name :: binary()}.
-type event() :: snapshot | {row, Key :: binary(), map() | null} | ready.
%% `snapshot' means that all rows follow, so a copy of the view must be cleared. A `row' replaces the value of its key,
%% or removes the key if the value is `null'. At `ready', the copy equals the view, and further rows are changes.
-type result() :: {ok, millrace_json:json()} | {error, millrace:failure()}.

%% @doc Creates a query or view from the fields of the HTTP API, such as `sql', `into' and `window'. Also succeeds if it
%% already exists with the same settings.
-spec ensure(term(), resource(), map()) -> result().
ensure(Client, Resource, Settings) -> call(Client, put, Resource, [], Settings).

%% @doc Changes `lateness', `idle', `keep', `dead_letter' or the interval of `refresh', and keeps the state. `null'
%% restores a default, except that it turns `idle' off.
-spec update(term(), resource(), map()) -> result().
update(Client, Resource, Settings) -> call(Client, patch, Resource, [], Settings).

%% @doc Starts to compute a view again with a changed `sql', `tables', `join', `per', `refresh' or `start'. The status
%% has `replacement' until readers switch to the new rows. An empty map cancels the replacement.
-spec rebuild(term(), {view, binary()}, map()) -> result().
rebuild(Client, View, Settings) -> rebuild(Client, View, Settings, #{}).

%% @doc Like {@link rebuild/3}. Without `force', a rebuild that would lose rows, or a column that a reader uses, returns
%% the error `force_required'.
-spec rebuild(term(), {view, binary()}, map(), #{force => boolean()}) -> result().
rebuild(Client, View, Settings, Options) ->
    Suffix = query([{<<"rebuild">>, <<"true">>} | flag(force, Options)]),
    checked(force, Options, fun() -> call(Client, patch, View, Suffix, Settings) end).

%% @doc Returns the settings and the status.
-spec status(term(), resource()) -> result().
status(Client, Resource) -> call(Client, get, Resource, [], none).

%% @doc Returns the settings and the status of all queries or of all views.
-spec list(term(), query | view) -> {ok, [map()]} | {error, millrace:failure()}.
list(Client, Kind) -> list(Client, Kind, [], []).

list(Client, Kind, Query, Pages) ->
    case millrace:call(Client, get, [collection(Kind), query(Query)]) of
        {ok, #{<<"items">> := Items, <<"next_page_token">> := <<_, _/binary>> = Token}} ->
            list(Client, Kind, [{<<"page_token">>, Token}], [Items | Pages]);
        {ok, #{<<"items">> := Items}} -> {ok, lists:append(lists:reverse([Items | Pages]))};
        Other -> failure(Other)
    end.

-spec pause(term(), resource()) -> result().
pause(Client, Resource) -> call(Client, post, Resource, <<":pause">>, none).

%% @doc Continues a paused or failed query or view where it stopped.
-spec resume(term(), resource()) -> result().
resume(Client, Resource) -> resume(Client, Resource, #{}).

%% @doc Like {@link resume/2}. With `skip', it continues without the window, record or gap at which it failed. If the
%% client has to repeat the request after a lost response, a second failure can be skipped too.
-spec resume(term(), resource(), #{skip => boolean()}) -> result().
resume(Client, Resource, Options) ->
    Suffix = [<<":resume">>, query(flag(skip, Options))],
    checked(resume, Options, fun() -> call(Client, post, Resource, Suffix, none) end).

%% @doc Discards the state and starts again. If that would duplicate or lose results, the error is `force_required'.
-spec reset(term(), resource()) -> result().
reset(Client, Resource) -> reset(Client, Resource, #{}).

%% @doc Like {@link reset/2}. `force' accepts those consequences. A query then appends its results a second time, and
%% once more if the client has to repeat the request after a lost response.
-spec reset(term(), resource(), #{force => boolean()}) -> result().
reset(Client, Resource, Options) ->
    Suffix = [<<":reset">>, query(flag(force, Options))],
    checked(force, Options, fun() -> call(Client, post, Resource, Suffix, none) end).

%% @doc Deletes a query but not its output, or a view with its rows.
-spec delete(term(), resource()) -> result().
delete(Client, Resource) -> call(Client, delete, Resource, [], none).

%% @doc Returns `current' if the view is running. Otherwise its rows may be stale, and the result has its state, such as
%% `<<"paused">>', `<<"failed">>' or `<<"backoff">>'.
-spec staleness(term(), binary()) -> {ok, current | {stale, binary()}} | {error, millrace:failure()}.
staleness(Client, View) -> staleness(Client, View, #{}).

%% @doc Like {@link staleness/2}. With `fresh', it waits like {@link row/3}, and the state is `<<"upstream">>' if a
%% query or view that feeds this one has stopped. Even without `fresh', that is the state if a source that feeds it has
%% stopped, or if its input had been trimmed when it began.
-spec staleness(term(), binary(), #{fresh => boolean()}) ->
    {ok, current | {stale, binary()}} | {error, millrace:failure()}.
staleness(Client, View, Options) ->
    Read = fun() ->
        Query = [{<<"page_size">>, <<"1">>} | flag(fresh, maps:merge(#{fresh => false}, Options))],
        call(Client, get, {view, View}, [<<"/rows">>, query(Query)], none)
    end,
    case checked(row, Options, Read) of
        {error, #{code := view_stopped}} when map_get(fresh, Options) ->
            case staleness(Client, View) of
                {ok, current} -> {ok, {stale, <<"upstream">>}};
                Result -> Result
            end;
        {ok, #{<<"view_state">> := State}} -> {ok, {stale, State}};
        {ok, #{<<"warnings">> := [_ | _]}} -> {ok, {stale, <<"upstream">>}};
        {ok, #{<<"items">> := _}} -> {ok, current};
        Other -> failure(Other)
    end.

%% @doc Returns one row, or the error `row_not_found'. `Key' is the `GROUP BY' value, or a list of several. The read
%% waits until the view includes all earlier appends, and fails if the view cannot catch up.
-spec row(term(), binary(), millrace_json:json()) -> result().
row(Client, View, Key) -> row(Client, View, Key, #{}).

%% @doc Like {@link row/3}. With `fresh => false', it reads the last stored row at once.
-spec row(term(), binary(), millrace_json:json(), #{fresh => boolean()}) -> result().
row(Client, View, Key, Options) ->
    Text = case Key of
        <<_, _/binary>> -> Key;
        _ -> iolist_to_binary(millrace_json:encode(Key))
    end,
    Suffix = [<<"/rows/">>, uri_string:quote(Text), query(flag(fresh, Options))],
    checked(row, Options, fun() -> call(Client, get, {view, View}, Suffix, none) end).

%% @doc Calls `Function' for each row, in the order of the keys. Each page shows the view at one moment. `fresh' is
%% as in {@link row/4}.
-spec fold_rows(
    term(), binary(), fun((binary(), map(), Acc) -> {ok | stop, Acc}), Acc, #{fresh => boolean(), page => pos_integer()}
) -> {ok, Acc} | {error, millrace:failure(), Acc}.
fold_rows(Client, View, Function, Acc, Options) ->
    Handle = fun
        ({row, Key, Value}, Before) -> Function(Key, Value, Before);
        (snapshot, Before) -> {ok, Before}
    end,
    case checked(rows, Options, fun() -> snapshot(Client, View, Handle, Acc, Options) end) of
        {ok, Result, _} -> {ok, Result};
        {stop, Result} -> {ok, Result};
        {error, Failure} -> {error, Failure, Acc};
        {error, Failure, Result} -> {error, Failure, Result}
    end.

%% @doc Calls `Function' with the current rows and then with every change, until it returns `{stop, Acc}'. To resume,
%% pass the returned cursor as the option `cursor'. The cursor is `none' if the function stopped before `ready'. If the
%% changes after a cursor are no longer stored, a new snapshot follows.
-spec follow(
    term(), binary(), fun((event(), Acc) -> {ok | stop, Acc}), Acc, #{cursor => none | binary(), page => pos_integer()}
) -> {ok, Acc, none | binary()} | {error, millrace:failure(), Acc, none | binary()}.
follow(Client, View, Function, Acc, Options) ->
    case millrace_options:check(follow, Options) of
        {error, Failure} -> {error, Failure, Acc, none};
        ok ->
            case call(Client, get, {stream, View}, [], none) of
                {ok, #{<<"table">> := true}} -> copy(Client, View, for_table(Function), Acc, Options);
                {error, #{code := Code} = Failure} when Code =/= stream_not_found ->
                    {error, Failure, Acc, maps:get(cursor, Options, none)};
                _ -> copy(Client, View, Function, Acc, Options)
            end
    end.

%% A table ignores records that have no key or are not JSON, and a record with a delete marker removes its row.
for_table(Function) ->
    fun
        ({row, undefined, _}, Acc) -> {ok, Acc};
        ({row, _, {bytes, _, _}}, Acc) -> {ok, Acc};
        ({row, Key, #{<<"_ab_cdc_deleted_at">> := At}}, Acc) when At =/= null -> Function({row, Key, null}, Acc);
        (Event, Acc) -> Function(Event, Acc)
    end.

copy(Client, View, Function, Acc, Options) ->
    case Options of
        #{cursor := Cursor} when Cursor =/= none ->
            changes(Client, View, Function, Acc, maps:with([cursor, page], Options));
        _ ->
            case snapshot(Client, View, Function, Acc, Options#{fresh => false}) of
                {ok, Result, Cursor} ->
                    changes(Client, View, Function, Result, (maps:with([page], Options))#{cursor => Cursor});
                {stop, Result} -> {ok, Result, none};
                {error, Failure, Result} -> {error, Failure, Result, none}
            end
    end.

%% Pages are read at different moments. Replaying the changes since the first page makes the copy consistent.
changes(Client, View, Function, Acc, Options) ->
    Handle = fun(#{key := Key, value := Value}, {_, Before}) ->
        {Verdict, After} = Function({row, Key, Value}, Before),
        {Verdict, {Verdict, After}}
    end,
    IsLive = is_map_key(follow, Options),
    Resumable = fun(Cursor) when IsLive -> Cursor; (_) -> none end,
    case millrace:fold(Client, View, Handle, {ok, Acc}, Options) of
        {ok, {stop, Result}, Cursor} -> {ok, Result, Resumable(Cursor)};
        {ok, {ok, Current}, Cursor} ->
            case Function(ready, Current) of
                {ok, Result} -> changes(Client, View, Function, Result, Options#{cursor := Cursor, follow => true});
                {stop, Result} -> {ok, Result, Cursor}
            end;
        {error, #{code := trimmed}, {_, Result}, _} ->
            copy(Client, View, Function, Result, maps:with([page], Options));
        {error, Failure, {_, Result}, Cursor} -> {error, Failure, Result, Resumable(Cursor)}
    end.

%% Returns the cursor of the first page.
snapshot(Client, View, Function, Acc, Options) ->
    Size = {<<"page_size">>, integer_to_binary(maps:get(page, Options, 1000))},
    Read = fun(Query) -> call(Client, get, {view, View}, [<<"/rows">>, query([Size | Query])], none) end,
    pages(Read, flag(fresh, Options), none, Function, Acc).

pages(Read, Query, First, Function, Acc) ->
    case Read(Query) of
        {ok, #{<<"items">> := Items, <<"next_page_token">> := Token, <<"cursor">> := Cursor} = Page} ->
            [logger:warning("millrace: ~ts", [Warning], #{application => millrace})
             || First =:= none, Warning <- maps:get(<<"warnings">>, Page, [])],
            Rows = [{row, Key, Value} || #{<<"key">> := Key, <<"value">> := Value} <- Items],
            {Events, Start} = case First of
                none -> {[snapshot | Rows], Cursor};
                _ -> {Rows, First}
            end,
            case {each(Events, Function, {ok, Acc}), Token} of
                {{stop, Result}, _} -> {stop, Result};
                {{ok, Result}, <<_, _/binary>>} -> pages(Read, [{<<"page_token">>, Token}], Start, Function, Result);
                {{ok, Result}, _} -> {ok, Result, Start}
            end;
        Other -> erlang:append_element(failure(Other), Acc)
    end.

each([Event | Rest], Function, {ok, Acc}) -> each(Rest, Function, Function(Event, Acc));
each(_, _, Result) -> Result.

call(Client, Method, {Kind, Name}, Suffix, Document) ->
    case millrace_options:argument(Kind, name, Name) of
        ok -> millrace:call(Client, Method, [collection(Kind), $/, uri_string:quote(Name), Suffix], Document);
        Error -> Error
    end.

checked(Kind, Options, Proceed) ->
    case millrace_options:check(Kind, Options) of
        ok -> Proceed();
        Error -> Error
    end.

collection(stream) -> <<"/v1/streams">>;
collection(query) -> <<"/v1/queries">>;
collection(view) -> <<"/v1/views">>.

flag(Name, Options) -> [{atom_to_binary(Name), atom_to_binary(Value)} || #{Name := Value} <- [Options], is_boolean(Value)].

query([]) -> [];
query(Pairs) -> [$?, uri_string:compose_query(Pairs)].

failure({error, Failure}) -> {error, Failure};
failure(_) -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, no)}.
