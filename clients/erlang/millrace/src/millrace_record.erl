%% @private
%% Converts records between Erlang terms and the wire format.
-module(millrace_record).

-export([encode/1, prepare/1, decode/1, level/2, duration/1]).
-export_type([record/0, value/0, stored/0]).

%% OTP 29 has a built-in type of the same name.
-compile({nowarn_redefined_builtin_type, {record, 0}}).

-type value() :: millrace_json:json() | {bytes, ContentType :: binary(), iodata()}.
%% A term, encoded JSON, or opaque bytes.

-type record() :: #{value := value(), key => binary() | undefined, headers => #{binary() => binary()}}.

-type stored() :: #{
    shard := non_neg_integer(), offset := non_neg_integer(), timestamp := binary(), key := binary() | undefined,
    headers := #{binary() => binary()}, value := value()}.

-define(HEADERS_MAX, 64).
-define(ENVELOPE_DEPTH, 3).

%% @doc Encodes a record or a list of records. Returns their count and their comma-separated JSON.
-spec encode(record() | [record(), ...]) -> {ok, pos_integer(), binary()} | {error, millrace_client:failure()}.
encode(Records) ->
    case prepare(Records) of
        {ok, Count, Text, _} -> {ok, Count, Text};
        Error -> Error
    end.

%% @doc Like {@link encode/1}, and also returns the size of the largest record, as the server counts it for its limit.
-spec prepare(record() | [record(), ...]) ->
    {ok, pos_integer(), binary(), non_neg_integer()} | {error, millrace_client:failure()}.
prepare(Record) when is_map(Record) -> prepare([Record]);
prepare([_ | _] = Records) ->
    try
        {Texts, Sizes} = lists:unzip([one(Record) || Record <- Records]),
        {ok, length(Records), iolist_to_binary(lists:join($,, Texts)), lists:max(Sizes)}
    catch
        throw:Why -> bad(Why);
        error:_ ->
            bad(<<"a value, key or header cannot be encoded as JSON: it contains an unsupported term, invalid UTF-8 or "
                  "JSON text, two map keys with the same text, or more than 509 levels of nesting">>)
    end;
prepare(_) -> bad(<<"expected a record (a map with the key `value`) or a non-empty list of records">>).

bad(Why) -> {error, millrace_client:failure(bad_record, Why, no)}.

one(#{value := Value} = Record) ->
    %% A record or message that was read can be appended again.
    case maps:keys(Record) -- [value, key, headers, shard, offset, timestamp, id, delivery] of
        [] -> ok;
        [Unknown | _] ->
            throw(unicode:characters_to_binary(io_lib:format(
                "the field ~0tP would not be stored; a record has only `value`, `key` and `headers`", [Unknown, 5])))
    end,
    {Key, KeySize} = key(maps:get(key, Record, undefined)),
    {Headers, HeadersSize} = headers(maps:get(headers, Record, undefined)),
    {Text, ValueSize} = value(Value),
    {[${, Key, Headers, Text, $}], KeySize + HeadersSize + ValueSize};
one(_) -> throw(<<"a record must be a map with the key `value`">>).

key(undefined) -> {[], 0};
key(Key) when is_binary(Key) -> {[<<"\"key\":">>, millrace_json:encode(Key), $,], byte_size(Key)};
key(_) -> throw(<<"a record's key must be a binary">>).

headers(None) when None =:= undefined; None =:= []; map_size(None) =:= 0 -> {[], 0};
headers(Map) when map_size(Map) > ?HEADERS_MAX -> throw(<<"a record can have at most 64 headers">>);
headers(Map) when is_map(Map) ->
    Size = maps:fold(fun
        (Name, Text, Sum) when is_binary(Name), is_binary(Text) -> Sum + byte_size(Name) + byte_size(Text);
        (_, _, _) -> throw(<<"header names and values must be binaries">>)
    end, 0, Map),
    {[<<"\"headers\":">>, millrace_json:encode(Map), $,], Size};
headers(_) -> throw(<<"a record's headers must be a map from binaries to binaries">>).

value({bytes, Type, Bytes}) when is_atom(Type) -> value({bytes, atom_to_binary(Type), Bytes});
value({bytes, Type, Bytes}) ->
    is_binary(Type) andalso Type =/= <<>> andalso [C || <<C>> <= Type, C < 32 orelse C > 126] =:= [] orelse
        throw(<<"the content type in `{bytes, Type, Bytes}` must be a binary such as <<\"text/plain\">>">>),
    Text = [<<"\"content_type\":">>, millrace_json:encode(Type), <<",\"value_base64\":\"">>,
            base64:encode(iolist_to_binary(Bytes)), $"],
    {Text, byte_size(Type) + iolist_size(Bytes)};
value(Value) ->
    Text = millrace_json:encode(Value, ?ENVELOPE_DEPTH),
    {[<<"\"value\":">>, Text], iolist_size(Text)}.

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

%% @doc Returns the nesting level at which values stay undecoded. See `millrace_json:decode/2'.
-spec level(records | messages, terms | json) -> exact | pos_integer().
level(_, terms) -> exact;
level(records, json) -> 4;
level(messages, json) -> 6.

-spec duration(non_neg_integer()) -> binary().
duration(Ms) -> <<(integer_to_binary(Ms))/binary, "ms">>.
