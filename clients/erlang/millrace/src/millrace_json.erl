%% @doc A JSON encoder and decoder that uses the same terms as the `json' module of OTP 27, and works on older releases.
%%
%% Objects are maps with binary keys, strings are binaries, and JSON null is the atom `null'. Decoded strings are
%% copied, so keeping a short string does not keep the entire input in memory.
-module(millrace_json).

-export([encode/1, encode/2, decode/1, decode/2, is_valid/1]).
-export_type([json/0]).

-type json() ::
    null | boolean() | number() | binary() | atom() | [json()] | #{binary() | atom() | integer() => json()}
    | {json, iodata()}.

-define(DEPTH_MAX, 512).
-define(DIGITS_MAX, 400).
-define(is_space(C), (C =:= $\s orelse C =:= $\n orelse C =:= $\r orelse C =:= $\t)).
-define(is_digit(C), (C >= $0 andalso C =< $9)).
%% Checks seven bytes at once for quotes, backslashes, control characters and non-ASCII bytes, each of which sets the
%% high bit of its byte. Seven bytes fit in a small integer, which needs no allocation.
-define(ONES, 16#01010101010101).
-define(HIGH, 16#80808080808080).
-define(is_plain(Word),
    ((Word bor (Word - 16#20202020202020) bor ((Word bxor 16#22222222222222) - ?ONES)
        bor ((Word bxor 16#5C5C5C5C5C5C5C) - ?ONES)) band ?HIGH) =:= 0).

%% @doc Encodes a term as JSON. `{json, Text}' is JSON that is already encoded. Raises `badarg' if the term has no JSON
%% representation, is nested more than 512 levels deep, or contains a map in which two keys have the same text.
-spec encode(json()) -> iodata().
encode(Term) -> encode(Term, 0).

%% @doc Like {@link encode/1}, for a value that will be nested inside `Depth' arrays and objects.
-spec encode(json(), non_neg_integer()) -> iodata().
encode(Text, _) when is_binary(Text) -> string(Text);
encode(Number, _) when is_integer(Number) -> integer_to_binary(Number);
encode(Number, _) when is_float(Number) -> float_to_binary(Number, [short]);
encode(true, _) -> <<"true">>;
encode(false, _) -> <<"false">>;
encode(null, _) -> <<"null">>;
encode(Atom, _) when is_atom(Atom) -> string(atom_to_binary(Atom));
encode({json, Data}, Depth) ->
    Text = iolist_to_binary(Data),
    is_valid(Text, Depth) orelse error(badarg),
    Text;
encode(_, Depth) when Depth >= ?DEPTH_MAX -> error(badarg);
encode([], _) -> <<"[]">>;
encode([First | Rest], Depth) -> [$[, encode(First, Depth + 1), [[$,, encode(One, Depth + 1)] || One <- Rest], $]];
encode(Map, _) when map_size(Map) =:= 0 -> <<"{}">>;
encode(Map, Depth) when is_map(Map) ->
    [_ | Members] = maps:fold(fun(Key, Value, Acc) ->
        [$,, name(Key, Map), $:, encode(Value, Depth + 1) | Acc]
    end, [], Map),
    [${, Members, $}];
encode(_, _) -> error(badarg).

name(Key, _) when is_binary(Key) -> string(Key);
name(Key, Map) when is_atom(Key) -> unique_name(atom_to_binary(Key), Map);
name(Key, Map) when is_integer(Key) -> unique_name(integer_to_binary(Key), Map);
name(_, _) -> error(badarg).

unique_name(Text, Map) when is_map_key(Text, Map) -> error(badarg);
unique_name(Text, _) -> string(Text).

string(Text) ->
    case is_plain(Text) of
        true -> [$", Text, $"];
        false -> [$", escape(Text, <<>>), $"]
    end.

is_plain(<<Word:56, Rest/binary>>) when ?is_plain(Word) -> is_plain(Rest);
is_plain(<<C, Rest/binary>>) when C >= 32, C < 128, C =/= $", C =/= $\\ -> is_plain(Rest);
is_plain(<<C/utf8, Rest/binary>>) when C >= 128 -> is_plain(Rest);
is_plain(Rest) -> Rest =:= <<>>.

escape(<<$", Rest/binary>>, Acc) -> escape(Rest, <<Acc/binary, "\\\"">>);
escape(<<$\\, Rest/binary>>, Acc) -> escape(Rest, <<Acc/binary, "\\\\">>);
escape(<<$\n, Rest/binary>>, Acc) -> escape(Rest, <<Acc/binary, "\\n">>);
escape(<<C, Rest/binary>>, Acc) when C < 32 ->
    escape(Rest, <<Acc/binary, "\\u00", (hex(C bsr 4)), (hex(C band 15))>>);
escape(<<C/utf8, Rest/binary>>, Acc) -> escape(Rest, <<Acc/binary, C/utf8>>);
escape(<<>>, Acc) -> Acc;
escape(_, _) -> error(badarg).

hex(N) when N < 10 -> $0 + N;
hex(N) -> $a + N - 10.

%% @doc Decodes JSON text. A number that does not fit in a float is returned as text.
-spec decode(binary()) -> {ok, json()} | {error, {bad_json, non_neg_integer()}}.
decode(Text) -> decode(Text, none).

%% @doc Like {@link decode/1}, but returns fields named `value' undecoded, as `{json, Text}', if their object is at
%% nesting level `Level'. The level of an object is 1, plus 1 for each enclosing array and 2 for each enclosing object.
%% With the level `exact', a number that does not fit in a float is returned as `{json, Text}'.
-spec decode(binary(), none | exact | pos_integer()) -> {ok, term()} | {error, {bad_json, non_neg_integer()}}.
decode(Text, Level) ->
    try {ok, value(Text, Text, 0, [Level])}
    catch
        throw:{bad_json, Place} -> {error, {bad_json, Place}}
    end.

%% On the stack, a list is a partial array in reverse order. A binary is the name of the member being decoded, above the
%% earlier members. `key' takes its place while the name is decoded. `Level' is at the bottom.
value(<<C, Rest/binary>>, Text, At, Stack) when ?is_space(C) -> value(Rest, Text, At + 1, Stack);
value(<<$", Rest/binary>>, Text, At, Stack) -> text(Rest, Text, At + 1, Stack, 0);
value(<<${, Rest/binary>>, Text, At, Stack) -> first_key(Rest, Text, At + 1, Stack);
value(<<$[, Rest/binary>>, Text, At, Stack) -> first_element(Rest, Text, At + 1, Stack);
value(<<"true", Rest/binary>>, Text, At, Stack) -> next(Rest, Text, At + 4, Stack, true);
value(<<"false", Rest/binary>>, Text, At, Stack) -> next(Rest, Text, At + 5, Stack, false);
value(<<"null", Rest/binary>>, Text, At, Stack) -> next(Rest, Text, At + 4, Stack, null);
value(<<C, _/binary>> = Rest, Text, At, Stack) when C =:= $-; ?is_digit(C) ->
    {Length, IsWhole} = number(Rest, At),
    <<Digits:Length/binary, Left/binary>> = Rest,
    next(Left, Text, At + Length, Stack, number_term(to_number(Digits, IsWhole), Stack));
value(_, _, At, _) -> throw({bad_json, At}).

first_element(<<C, Rest/binary>>, Text, At, Stack) when ?is_space(C) -> first_element(Rest, Text, At + 1, Stack);
first_element(<<$], Rest/binary>>, Text, At, Stack) -> next(Rest, Text, At + 1, Stack, []);
first_element(Rest, Text, At, Stack) -> value(Rest, Text, At, [[] | Stack]).

first_key(<<C, Rest/binary>>, Text, At, Stack) when ?is_space(C) -> first_key(Rest, Text, At + 1, Stack);
first_key(<<$}, Rest/binary>>, Text, At, Stack) -> next(Rest, Text, At + 1, Stack, #{});
first_key(Rest, Text, At, Stack) -> key(Rest, Text, At, [key, [] | Stack]).

key(<<C, Rest/binary>>, Text, At, Stack) when ?is_space(C) -> key(Rest, Text, At + 1, Stack);
key(<<$", Rest/binary>>, Text, At, Stack) -> text(Rest, Text, At + 1, Stack, 0);
key(_, _, At, _) -> throw({bad_json, At}).

text(<<Word:56, Rest/binary>>, Text, At, Stack, Length) when ?is_plain(Word) ->
    text(Rest, Text, At, Stack, Length + 7);
text(<<$", Rest/binary>>, Text, At, Stack, Length) ->
    next(Rest, Text, At + Length + 1, Stack, binary:copy(binary_part(Text, At, Length)));
text(<<$\\, _/binary>> = Rest, Text, At, Stack, Length) ->
    {Value, Left, End} = unescape(Rest, At + Length, binary_part(Text, At, Length)),
    next(Left, Text, End, Stack, Value);
text(<<C, Rest/binary>>, Text, At, Stack, Length) when C >= 32 -> text(Rest, Text, At, Stack, Length + 1);
text(_, _, At, _, Length) -> throw({bad_json, At + Length}).

unescape(<<$", Rest/binary>>, At, Acc) -> {Acc, Rest, At + 1};
unescape(<<$\\, $u, A:4/binary, "\\u", B:4/binary, Rest/binary>>, At, Acc) ->
    case {code(A, At), code(B, At)} of
        {High, Low} when High >= 16#D800, High < 16#DC00, Low >= 16#DC00, Low < 16#E000 ->
            C = 16#10000 + ((High - 16#D800) bsl 10) + (Low - 16#DC00),
            unescape(Rest, At + 12, <<Acc/binary, C/utf8>>);
        {C, _} -> unescape(<<"\\u", B/binary, Rest/binary>>, At + 6, <<Acc/binary, (whole(C))/utf8>>)
    end;
unescape(<<$\\, $u, A:4/binary, Rest/binary>>, At, Acc) ->
    unescape(Rest, At + 6, <<Acc/binary, (whole(code(A, At)))/utf8>>);
unescape(<<$\\, C, Rest/binary>>, At, Acc) ->
    Meant = case C of
        $n -> $\n;
        $t -> $\t;
        $r -> $\r;
        $b -> $\b;
        $f -> $\f;
        _ when C =:= $"; C =:= $\\; C =:= $/ -> C;
        _ -> throw({bad_json, At})
    end,
    unescape(Rest, At + 2, <<Acc/binary, Meant>>);
unescape(<<C, Rest/binary>>, At, Acc) when C >= 32 -> unescape(Rest, At + 1, <<Acc/binary, C>>);
unescape(_, At, _) -> throw({bad_json, At}).

%% Replaces an unpaired surrogate.
whole(C) when C >= 16#D800, C < 16#E000 -> 16#FFFD;
whole(C) -> C.

code(<<Sign, _/binary>>, At) when Sign =:= $+; Sign =:= $- -> throw({bad_json, At});
code(Digits, At) ->
    try binary_to_integer(Digits, 16)
    catch
        error:badarg -> throw({bad_json, At})
    end.

next(<<C, Rest/binary>>, Text, At, Stack, Value) when ?is_space(C) -> next(Rest, Text, At + 1, Stack, Value);
next(<<$,, Rest/binary>>, Text, At, [Array | Stack], Value) when is_list(Array) ->
    value(Rest, Text, At + 1, [[Value | Array] | Stack]);
next(<<$], Rest/binary>>, Text, At, [Array | Stack], Value) when is_list(Array) ->
    next(Rest, Text, At + 1, Stack, lists:reverse(Array, [Value]));
next(<<$:, Rest/binary>>, Text, At, [key, Members | Stack], <<"value">>) ->
    case length(Stack) =:= lists:last(Stack) of
        true ->
            {Left, End} = skip(Rest, At + 1, []),
            Raw = binary:copy(string:trim(binary_part(Text, At + 1, End - At - 1), leading)),
            next(Left, Text, End, [<<"value">>, Members | Stack], {json, Raw});
        false -> value(Rest, Text, At + 1, [<<"value">>, Members | Stack])
    end;
next(<<$:, Rest/binary>>, Text, At, [key, Members | Stack], Name) -> value(Rest, Text, At + 1, [Name, Members | Stack]);
next(<<$,, Rest/binary>>, Text, At, [Name, Members | Stack], Value) when is_binary(Name) ->
    key(Rest, Text, At + 1, [key, [{Name, Value} | Members] | Stack]);
next(<<$}, Rest/binary>>, Text, At, [Name, Members | Stack], Value) when is_binary(Name) ->
    next(Rest, Text, At + 1, Stack, maps:from_list(lists:reverse(Members, [{Name, Value}])));
next(<<>>, _, _, [_], Value) -> Value;
next(_, _, At, _, _) -> throw({bad_json, At}).

%% Returns the length of the number, and whether it has neither a fraction nor an exponent.
number(<<$-, Rest/binary>>, At) -> whole_part(Rest, At, 1);
number(Rest, At) -> whole_part(Rest, At, 0).

whole_part(<<$0, Rest/binary>>, At, Length) -> fraction(Rest, At, Length + 1);
whole_part(<<C, _/binary>> = Rest, At, Length) when ?is_digit(C) ->
    {Left, More} = digits(Rest, 0),
    fraction(Left, At, Length + More);
whole_part(_, At, Length) -> throw({bad_json, At + Length}).

fraction(<<$., C, Rest/binary>>, At, Length) when ?is_digit(C) ->
    {Left, More} = digits(Rest, 2),
    exponent(Left, At, Length + More, false);
fraction(Rest, At, Length) -> exponent(Rest, At, Length, true).

exponent(<<E, Sign, C, Rest/binary>>, _, Length, _)
  when (E =:= $e orelse E =:= $E), (Sign =:= $+ orelse Sign =:= $-), ?is_digit(C) ->
    {_, More} = digits(Rest, 3),
    {Length + More, false};
exponent(<<E, C, Rest/binary>>, _, Length, _) when (E =:= $e orelse E =:= $E), ?is_digit(C) ->
    {_, More} = digits(Rest, 2),
    {Length + More, false};
exponent(<<C, _/binary>>, At, Length, _) when C =:= $.; C =:= $e; C =:= $E; ?is_digit(C) ->
    throw({bad_json, At + Length});
exponent(_, _, Length, IsWhole) -> {Length, IsWhole}.

digits(<<C, Rest/binary>>, Count) when ?is_digit(C) -> digits(Rest, Count + 1);
digits(Rest, Count) -> {Rest, Count}.

number_term(Number, _) when is_number(Number) -> Number;
number_term(Digits, Stack) ->
    case lists:last(Stack) of
        exact -> {json, Digits};
        _ -> Digits
    end.

%% Conversion takes quadratic time, so an extremely long number stays text.
to_number(Digits, _) when byte_size(Digits) > ?DIGITS_MAX -> binary:copy(Digits);
to_number(Digits, true) -> binary_to_integer(Digits);
to_number(Digits, false) ->
    try binary_to_float(with_point(Digits))
    catch
        error:badarg -> binary:copy(Digits)
    end.

with_point(Digits) ->
    case binary:match(Digits, <<".">>) of
        nomatch ->
            [Whole, Exponent] = binary:split(Digits, [<<"e">>, <<"E">>]),
            <<Whole/binary, ".0e", Exponent/binary>>;
        _ -> Digits
    end.

%% @doc Returns whether the input is exactly one valid JSON value in UTF-8. This is faster than decoding it.
-spec is_valid(binary()) -> boolean().
is_valid(Text) -> is_valid(Text, 0).

is_valid(Text, Depth) ->
    try skip(Text, 0, lists:duplicate(Depth, outer)) of
        {Rest, _} -> is_blank(Rest)
    catch
        throw:{bad_json, _} -> false
    end.

is_blank(<<C, Rest/binary>>) when ?is_space(C) -> is_blank(Rest);
is_blank(Rest) -> Rest =:= <<>>.

%% Returns the input after the value, and its position. `Open' is the stack of expected closing brackets.
skip(<<C, Rest/binary>>, At, Open) when ?is_space(C) -> skip(Rest, At + 1, Open);
skip(<<$", Rest/binary>>, At, Open) -> skip_text(Rest, At + 1, Open);
skip(<<C, _/binary>>, At, Open) when (C =:= ${ orelse C =:= $[), length(Open) >= ?DEPTH_MAX ->
    throw({bad_json, At});
skip(<<${, Rest/binary>>, At, Open) -> skip_first(Rest, At + 1, $}, Open);
skip(<<$[, Rest/binary>>, At, Open) -> skip_first(Rest, At + 1, $], Open);
skip(<<"true", Rest/binary>>, At, Open) -> skipped(Rest, At + 4, Open);
skip(<<"false", Rest/binary>>, At, Open) -> skipped(Rest, At + 5, Open);
skip(<<"null", Rest/binary>>, At, Open) -> skipped(Rest, At + 4, Open);
skip(<<C, _/binary>> = Rest, At, Open) when C =:= $-; ?is_digit(C) ->
    {Length, _} = number(Rest, At),
    <<_:Length/binary, Left/binary>> = Rest,
    skipped(Left, At + Length, Open);
skip(_, At, _) -> throw({bad_json, At}).

skip_first(<<C, Rest/binary>>, At, Close, Open) when ?is_space(C) -> skip_first(Rest, At + 1, Close, Open);
skip_first(<<Close, Rest/binary>>, At, Close, Open) -> skipped(Rest, At + 1, Open);
skip_first(Rest, At, $}, Open) -> skip_key(Rest, At, [$} | Open]);
skip_first(Rest, At, $], Open) -> skip(Rest, At, [$] | Open]).

skip_key(<<C, Rest/binary>>, At, Open) when ?is_space(C) -> skip_key(Rest, At + 1, Open);
skip_key(<<$", Rest/binary>>, At, Open) -> skip_text(Rest, At + 1, [$: | Open]);
skip_key(_, At, _) -> throw({bad_json, At}).

skip_text(<<Word:56, Rest/binary>>, At, Open) when ?is_plain(Word) -> skip_text(Rest, At + 7, Open);
skip_text(<<$", Rest/binary>>, At, Open) -> skipped(Rest, At + 1, Open);
skip_text(<<C, Rest/binary>>, At, Open) when C >= 32, C < 128, C =/= $\\ -> skip_text(Rest, At + 1, Open);
skip_text(<<$\\, $u, Digits:4/binary, Rest/binary>>, At, Open) ->
    case {code(Digits, At), Rest} of
        {C, _} when C < 16#D800; C >= 16#E000 -> skip_text(Rest, At + 6, Open);
        {High, <<"\\u", Low:4/binary, Left/binary>>} when High < 16#DC00 ->
            code(Low, At) band 16#FC00 =:= 16#DC00 orelse throw({bad_json, At}),
            skip_text(Left, At + 12, Open);
        _ -> throw({bad_json, At}) % the server rejects unpaired surrogates
    end;
skip_text(<<$\\, C, Rest/binary>>, At, Open)
  when C =:= $"; C =:= $\\; C =:= $/; C =:= $b; C =:= $f; C =:= $n; C =:= $r; C =:= $t ->
    skip_text(Rest, At + 2, Open);
skip_text(<<C/utf8, Rest/binary>>, At, Open) when C >= 128 -> skip_text(Rest, At + byte_size(<<C/utf8>>), Open);
skip_text(_, At, _) -> throw({bad_json, At}).

skipped(Rest, At, []) -> {Rest, At};
skipped(Rest, At, [outer | _]) -> {Rest, At};
skipped(<<C, Rest/binary>>, At, Open) when ?is_space(C) -> skipped(Rest, At + 1, Open);
skipped(<<$:, Rest/binary>>, At, [$: | Open]) -> skip(Rest, At + 1, Open);
skipped(_, At, [$: | _]) -> throw({bad_json, At});
skipped(<<Close, Rest/binary>>, At, [Close | Open]) -> skipped(Rest, At + 1, Open);
skipped(<<$,, Rest/binary>>, At, [$} | _] = Open) -> skip_key(Rest, At + 1, Open);
skipped(<<$,, Rest/binary>>, At, [$] | _] = Open) -> skip(Rest, At + 1, Open);
skipped(_, At, _) -> throw({bad_json, At}).
