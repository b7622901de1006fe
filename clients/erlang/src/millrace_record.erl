%% @private
%% Records as programs have them, and as they go over the wire.
-module(millrace_record).

-export([encode/1, decode/1, level/2, duration/1]).
-export_type([record/0, value/0, stored/0]).

-type value() :: millrace_json:json() | {json, iodata()} | {bytes, ContentType :: binary(), iodata()}.
%% A term, the text of one, or bytes of any kind.

-type record() :: #{value := value(), key => binary() | undefined, headers => #{binary() => binary()}}.

-type stored() :: #{
    shard := non_neg_integer(), offset := non_neg_integer(), timestamp := binary(), key := binary() | undefined,
    headers := #{binary() => binary()}, value := value()}.

%% @doc One record, or several that stay together: how many there are, and their text with commas between.
-spec encode(record() | [record(), ...]) -> {ok, pos_integer(), binary()} | {error, millrace_client:failure()}.
encode(Record) when is_map(Record) -> encode([Record]);
encode([_ | _] = Records) ->
    try {ok, length(Records), iolist_to_binary(lists:join($,, [one(Record) || Record <- Records]))}
    catch
        throw:Why -> bad(Why);
        error:badarg -> bad(<<"a value, key or header cannot be encoded as JSON or is not valid UTF-8">>)
    end;
encode(_) -> bad(<<"expected a record (a map with the key `value`) or a non-empty list of records">>).

bad(Why) -> {error, millrace_client:failure(bad_record, Why, no)}.

one(#{value := Value} = Record) ->
    Key = case Record of
        #{key := Text} when is_binary(Text) -> [<<"\"key\":">>, millrace_json:encode(Text), $,];
        #{key := undefined} -> [];
        #{key := _} -> throw(<<"a record's key must be a binary">>);
        _ -> []
    end,
    Headers = case Record of
        #{headers := Map} when map_size(Map) > 0 ->
            _ = [throw(<<"header names and values must be binaries">>) || {Name, Text} <- maps:to_list(Map),
                                                      not is_binary(Name) orelse not is_binary(Text)],
            [<<"\"headers\":">>, millrace_json:encode(Map), $,];
        _ -> []
    end,
    [${, Key, Headers, value(Value), $}];
one(_) -> throw(<<"a record must be a map with the key `value`">>).

value({json, Text}) ->
    %% One that is not JSON would have its neighbours refused with it.
    Whole = iolist_to_binary(Text),
    case millrace_json:is_valid(Whole) of
        true -> [<<"\"value\":">>, Whole];
        false -> throw(<<"the text in `{json, Text}` is not valid JSON">>)
    end;
value({bytes, Type, Bytes}) ->
    [<<"\"content_type\":">>, millrace_json:encode(Type), <<",\"value_base64\":\"">>,
     base64:encode(iolist_to_binary(Bytes)), $"];
value(Value) -> [<<"\"value\":">>, millrace_json:encode(Value)].

-spec decode(map()) -> stored().
decode(#{<<"shard">> := Shard, <<"offset">> := Offset, <<"timestamp">> := Time} = Document) ->
    #{shard => Shard, offset => binary_to_integer(Offset), timestamp => Time,
      key => case Document of
          #{<<"key">> := Key} -> Key;
          _ -> undefined
      end,
      headers => case Document of
          #{<<"headers">> := Headers} -> Headers;
          _ -> #{}
      end,
      value => case Document of
          #{<<"value">> := Value} -> Value;
          #{<<"value_base64">> := Bytes, <<"content_type">> := Type} -> {bytes, Type, base64:decode(Bytes)}
      end}.

%% @doc Where values are that are to stay text: see `millrace_json:decode/2'.
-spec level(records | messages, terms | json) -> none | pos_integer().
level(_, terms) -> none;
level(records, json) -> 4;
level(messages, json) -> 6.

-spec duration(non_neg_integer()) -> binary().
duration(Ms) -> <<(integer_to_binary(Ms))/binary, "ms">>.
