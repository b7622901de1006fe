%% @doc Reads a stream page by page, and provides a cursor from which to resume.
%%
%% To call a function for each record, use {@link millrace:fold/5} instead. A reader is a value, not a process, so you
%% do not have to close it.
-module(millrace_reader).

-export([new/3, next/1, cursor/1, cursor/2, is_up_to_date/1]).
-export([page/1]).
-export_type([reader/0, options/0, skipped/0]).

-record(reader, {
    client :: term(), path :: binary(), query :: [{binary(), binary()}], from :: binary(),
    place = none :: none | binary(), follows :: boolean(), gaps :: stop | skip | fun((millrace:failure()) -> term()),
    values :: terms | json, page :: pos_integer(),
    %% The size of the next page, which is the option `first' until a page has had a record.
    limit :: pos_integer(),
    stream :: binary(), callbacks :: map(), warned = [] :: [binary()],
    %% By shard, the offset after the last processed record of a partly processed page.
    had = #{} :: #{non_neg_integer() => non_neg_integer()},
    is_up_to_date = false :: boolean()}).

-opaque reader() :: #reader{} | {invalid, millrace:failure()}.

-type options() :: #{
    from => earliest | tail | integer() | binary(),
    cursor => none | binary(),
    shard => non_neg_integer(),
    key => binary(),
    where => unicode:chardata(),
    select => unicode:chardata(),
    on_skipped => fun((skipped()) -> term()),
    on_warning => fun((binary()) -> term()),
    follow => boolean(),
    gaps => stop | skip | fun((millrace:failure()) -> term()),
    values => terms | json,
    page => 1..10000,
    first => 1..10000}.
%% The options of a reader.
%% <ul>
%% <li>`from': the start position. Use `earliest' (the default), `tail', a negative number -N for the last N records of
%% each shard, a time such as `<<"@2026-01-01T00:00:00Z">>', or an offset if `shard' is set.</li>
%% <li>`cursor': resume from the cursor of an earlier reader. Pass the same filter again.</li>
%% <li>`shard', `key': read only this shard, or only the records with this key.</li>
%% <li>`where': a SQL condition, such as `<<"total > 100">>'. Only the records that match it are returned.</li>
%% <li>`select': SQL expressions, such as `<<"id, total">>', whose results replace each value.</li>
%% <li>`on_skipped': called for each record for which `where' or `select' raises an error. By default these records are
%% logged.</li>
%% <li>`on_warning': called once with each warning about the filter. By default warnings are logged.</li>
%% <li>`follow': wait for new records until the stream is closed, and keep retrying during outages.</li>
%% <li>`gaps': what to do if the next records were trimmed. `stop' (the default) returns the error `trimmed', and `skip'
%% skips the gap. A function is called with the error, and then the gap is skipped.</li>
%% <li>`values': with `json', values are returned undecoded, as `{json, Text}'.</li>
%% <li>`page': the maximum number of records per page (1,000 by default).</li>
%% <li>`first': the maximum number of records in the first page.</li>
%% </ul>

-type skipped() :: #{shard := non_neg_integer(), offset := non_neg_integer(), message := binary()}.
%% A record that was not returned, and the error that the filter raised for it.

-define(WAIT_MS, 20000).
-define(WARNINGS_REMEMBERED, 100).

%% @doc Creates a reader at the start position. No request is sent until {@link next/1} is called.
%% That function also returns the error for invalid options.
-spec new(term(), binary(), options()) -> reader().
new(Client, Stream, Options) ->
    case {millrace_options:argument(stream, text, Stream), millrace_options:check(reader, Options)} of
        {ok, ok} -> create(Client, Stream, Options);
        {{error, Failure}, _} -> {invalid, Failure};
        {_, {error, Failure}} -> {invalid, Failure}
    end.

create(Client, Stream, Options) ->
    Shard = case Options of
        #{shard := Number} -> [<<"/shards/">>, integer_to_binary(Number)];
        _ -> []
    end,
    {Place, Had} = case Options of
        #{cursor := Cursor} when Cursor =/= none -> parse(Cursor);
        _ -> {none, #{}}
    end,
    Page = maps:get(page, Options, 1000),
    #reader{
        client = Client, path = iolist_to_binary([<<"/v1/streams/">>, uri_string:quote(Stream), Shard, <<"/records">>]),
        query = [{atom_to_binary(Name), unicode:characters_to_binary(Text)}
                 || {Name, Text} <- maps:to_list(maps:with([key, where, select], Options))],
        stream = unicode:characters_to_binary(Stream), callbacks = maps:with([on_skipped, on_warning], Options),
        from = from(maps:get(from, Options, earliest)),
        place = Place, had = Had, follows = maps:get(follow, Options, false), gaps = maps:get(gaps, Options, stop),
        values = maps:get(values, Options, terms), page = Page,
        limit = case Place of
            none -> maps:get(first, Options, Page);
            _ -> Page
        end}.

from(Word) when is_atom(Word) -> atom_to_binary(Word);
from(Offset) when is_integer(Offset) -> integer_to_binary(Offset);
from(Time) -> Time.

%% @doc Returns the next page, which contains at least one record. Returns `done' at the end of the stream, unless the
%% option `follow' is set and the stream is not closed.
-spec next(reader()) -> {ok, [millrace:stored(), ...], reader()} | {done, reader()} | {error, millrace:failure()}.
next(Reader) ->
    case page(Reader) of
        {ok, [], Next} -> next(Next);
        Result -> Result
    end.

%% @private
%% Like {@link next/1}, but also returns a page that only advances the cursor.
-spec page(reader()) -> {ok, [millrace:stored()], reader()} | {done, reader()} | {error, millrace:failure()}.
page({invalid, Failure}) -> {error, Failure};
page(#reader{is_up_to_date = true, follows = false} = Reader) -> {done, Reader};
page(#reader{client = Client, place = Place, follows = Follows} = Reader) ->
    Waits = Follows andalso Place =/= none,
    Begin = case Place of
        none -> {<<"from">>, Reader#reader.from};
        _ -> {<<"cursor">>, Place}
    end,
    Query = uri_string:compose_query(
        [Begin, {<<"limit">>, integer_to_binary(Reader#reader.limit)} | Reader#reader.query]
        ++ [{<<"wait">>, millrace_record:duration(?WAIT_MS)} || Waits]),
    Request = #{method => <<"GET">>, path => [Reader#reader.path, $?, Query]},
    Options = case Follows of
        true when Waits -> #{wait => ?WAIT_MS, kind => own};
        true -> #{kind => own};
        false -> #{deadline => millrace:deadline(Client)}
    end,
    case millrace_client:request(Client, Request, Options) of
        {ok, #{body := Body}} ->
            taken(millrace_json:decode(Body, millrace_record:level(records, Reader#reader.values)), Reader);
        {error, #{code := trimmed, document := #{<<"cursor">> := After}} = Failure} when Reader#reader.gaps =/= stop ->
            _ = case Reader#reader.gaps of
                skip -> ok;
                Tell -> Tell(Failure)
            end,
            {ok, [], Reader#reader{place = After}};
        {error, Failure} -> {error, Failure}
    end.

taken({ok, #{<<"records">> := Documents, <<"cursor">> := After, <<"up_to_date">> := IsUpToDate} = Page}, Reader) ->
    Warned = lists:foldl(fun warn/2, Reader, maps:get(<<"warnings">>, Page, [])),
    report_skipped(maps:get(<<"skipped">>, Page, []), Reader),
    {Records, Left} = fresh([millrace_record:decode(Document) || Document <- Documents], Reader#reader.had),
    Next = Warned#reader{place = After, had = Left, is_up_to_date = IsUpToDate,
                         follows = Reader#reader.follows andalso not is_map_key(<<"closed">>, Page)},
    case Records of
        [] -> {ok, [], Next};
        _ -> {ok, Records, Next#reader{limit = Next#reader.page}}
    end;
taken(_, _) -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, no)}.

warn(Warning, #reader{warned = Warned} = Reader) ->
    _ = case {lists:member(Warning, Warned), Reader#reader.callbacks} of
        {true, _} -> ok;
        {false, #{on_warning := Callback}} -> Callback(Warning);
        {false, _} -> log("~ts", [Warning], Reader)
    end,
    Reader#reader{warned = lists:sublist([Warning | lists:delete(Warning, Warned)], ?WARNINGS_REMEMBERED)}.

%% Omits the records before a resumed position, which the earlier reader has reported.
report_skipped(Documents, #reader{had = Had} = Reader) ->
    Skipped = [
        #{shard => Shard, offset => binary_to_integer(Offset), message => Message}
        || #{<<"shard">> := Shard, <<"offset">> := Offset, <<"message">> := Message} <- Documents,
           binary_to_integer(Offset) >= maps:get(Shard, Had, 0)],
    case {Skipped, Reader#reader.callbacks} of
        {[], _} -> ok;
        {_, #{on_skipped := Callback}} -> lists:foreach(Callback, Skipped);
        {[#{shard := Shard, offset := Offset, message := Message} | _], _} ->
            Format = "skipped ~b record(s) because the filter raised an error, first in shard ~b at offset ~b: ~ts",
            log(Format, [length(Skipped), Shard, Offset, Message], Reader)
    end.

log(Format, Arguments, #reader{stream = Stream}) ->
    logger:warning("millrace: ~ts: " ++ Format, [Stream | Arguments], #{application => millrace}).

%% Omits the records that an earlier reader returned, until each shard has passed them.
fresh(Records, Had) when map_size(Had) =:= 0 -> {Records, Had};
fresh(Records, Had) ->
    lists:foldr(fun(#{shard := Shard, offset := Offset} = Record, {Fresh, Left}) ->
        case Had of
            #{Shard := After} when Offset < After -> {Fresh, Left};
            _ -> {[Record | Fresh], maps:remove(Shard, Left)}
        end
    end, {[], Had}, Records).

%% @doc Returns the cursor after the last page, or `none' before the first page. Any process can resume from it.
-spec cursor(reader()) -> none | binary().
cursor({invalid, _}) -> none;
cursor(#reader{place = none}) -> none;
cursor(#reader{place = Place, had = Had}) -> compose(Place, Had).

%% @doc Returns the cursor for a partly processed page. `Before' is the reader that was passed to {@link next/1}, and
%% `Records' are the records of that page that you have processed.
-spec cursor(Before :: reader(), Records :: [millrace:stored()]) -> none | binary().
cursor(#reader{place = none}, _) -> none;
cursor(#reader{place = Place, had = Had}, Records) ->
    compose(Place, lists:foldl(fun(#{shard := Shard, offset := Offset}, Known) ->
        Known#{Shard => max(Offset + 1, maps:get(Shard, Known, 0))}
    end, Had, Records)).

compose(Place, Had) when map_size(Had) =:= 0 -> Place;
compose(Place, Had) ->
    Parts = [[integer_to_binary(Shard), $., integer_to_binary(After)]
             || {Shard, After} <- lists:sort(maps:to_list(Had))],
    iolist_to_binary([Place, $+, lists:join($_, Parts)]).

parse(Cursor) ->
    case binary:split(Cursor, <<"+">>) of
        [Place] -> {Place, #{}};
        [Place, Parts] ->
            try {Place, maps:from_list([
                begin
                    [Shard, After] = binary:split(Part, <<".">>),
                    {binary_to_integer(Shard), binary_to_integer(After)}
                end || Part <- binary:split(Parts, <<"_">>, [global])])}
            catch
                error:_ -> {Cursor, #{}} % the server validates it
            end
    end.

%% @doc Returns whether the last response reached the end of the stream.
-spec is_up_to_date(reader()) -> boolean().
is_up_to_date({invalid, _}) -> false;
is_up_to_date(#reader{is_up_to_date = Is}) -> Is.
