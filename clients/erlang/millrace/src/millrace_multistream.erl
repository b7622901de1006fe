%% @private
%% Reads a list of streams, or all streams with a prefix, through long polls of `GET /v1/records'.
-module(millrace_multistream).

-export([fold/5]).

-define(WAIT_MS, 20000).

-spec fold(term(), millrace:selection(), fun((millrace:event(), Acc) -> {ok | stop, Acc}), Acc, map()) ->
    {ok, Acc, none | binary()} | {error, millrace:failure(), Acc, none | binary()}.
fold(Client, Selection, Function, Acc, Options) ->
    case {millrace_options:argument(streams, selection, Selection), millrace_options:check(multistream, Options)} of
        {ok, ok} -> walk(Client, parameter(Selection), Function, Acc, maps:get(cursor, Options, none), Options);
        {{error, Failure}, _} -> {error, Failure, Acc, none};
        {_, {error, Failure}} -> {error, Failure, Acc, none}
    end.

parameter({prefix, Prefix}) -> {<<"prefix">>, unicode:characters_to_binary(Prefix)};
parameter(Names) -> {<<"streams">>, iolist_to_binary(lists:join($,, Names))}.

walk(Client, Selected, Function, Acc, Cursor, Options) ->
    case page(Client, Selected, Cursor, Options) of
        {ok, #{<<"events">> := Events, <<"cursor">> := After} = Page} ->
            IsOver = is_map_key(<<"closed">>, Page)
                orelse map_get(<<"up_to_date">>, Page) andalso not maps:get(follow, Options, false),
            case each(Events, Function, Acc) of
                {ok, Changed} when IsOver -> {ok, Changed, After};
                {ok, Changed} -> walk(Client, Selected, Function, Changed, After, Options);
                {stop, Changed, []} -> {ok, Changed, After};
                {stop, Changed, _} -> {ok, Changed, Cursor}
            end;
        {error, Failure} -> {error, Failure, Acc, Cursor}
    end.

page(Client, Selected, Cursor, Options) ->
    Follows = maps:get(follow, Options, false),
    Start = case Cursor of
        %% The first response has at most one event, so that every event has a cursor to resume from.
        none -> [{<<"from">>, from(maps:get(from, Options, earliest))}, {<<"max_bytes">>, <<"1">>}];
        _ -> [{<<"cursor">>, Cursor} | [{<<"wait">>, millrace_record:duration(?WAIT_MS)} || Follows]]
    end,
    Request = #{method => <<"GET">>, path => [<<"/v1/records?">>, uri_string:compose_query([Selected | Start])]},
    Retries = case Follows of
        true -> #{wait => ?WAIT_MS, kind => own};
        false -> #{deadline => millrace:deadline(Client)}
    end,
    case millrace_client:request(Client, Request, Retries) of
        {ok, #{body := Body}} ->
            case millrace_json:decode(Body, millrace_record:level(records, maps:get(values, Options, terms))) of
                {ok, #{<<"events">> := _} = Page} -> {ok, Page};
                _ -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, no)}
            end;
        Error -> Error
    end.

from(Word) when is_atom(Word) -> atom_to_binary(Word);
from(Count) when is_integer(Count) -> integer_to_binary(Count);
from(Time) -> Time.

each([], _, Acc) -> {ok, Acc};
each([Document | Rest], Function, Acc) ->
    case Function(event(Document), Acc) of
        {ok, Changed} -> each(Rest, Function, Changed);
        {stop, Changed} -> {stop, Changed, Rest}
    end.

event(#{<<"event">> := <<"record">>, <<"stream">> := Stream} = Document) ->
    {record, Stream, millrace_record:decode(Document)};
event(#{<<"event">> := Name, <<"stream">> := Stream} = Document) ->
    Kinds = #{<<"stream">> => stream, <<"closed">> => closed, <<"removed">> => removed, <<"gap">> => gap,
              <<"restored">> => restored},
    {maps:get(Name, Kinds, Name), Stream, Document}.
