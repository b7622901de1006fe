%% @private
%% Runs SQL statements and decodes their results. See `millrace:sql/3' and `millrace:fold_sql/5'.
-module(millrace_sql).

-export([run/3, fold/5]).

-define(TIMEOUT_MS, 60000).
-define(EVENT_BYTES_MAX, 268435456).

%% A streamed result. `outcome' leaves `running' once, at the last event or when the function stops or raises.
-record(fold, {
    function :: function(), acc :: term(), columns = [] :: [binary()], count = 0 :: non_neg_integer(),
    input = <<>> :: binary(),
    outcome = running :: running | stopped | {ended, map()} | {error, millrace:failure()} | {raised, _, _, _}}).

-spec run(term(), unicode:chardata(), millrace:sql_options()) ->
    {ok, millrace:sql_result()} | {error, millrace:failure()}.
run(Client, Statement, Options) ->
    case send(Client, Statement, Options, #{path => <<"/v1/sql?format=json">>}) of
        {ok, #{body := Body}} ->
            case millrace_json:decode(Body, exact) of
                {ok, #{<<"columns">> := Columns, <<"rows">> := Rows} = Document} ->
                    {ok, (summary(Columns, Document))#{rows => Rows}};
                _ -> {error, millrace_client:failure(unexpected_answer, <<"the response is not from Millrace">>, no)}
            end;
        {error, Failure} -> {error, Failure}
    end.

-spec fold(term(), unicode:chardata(), function(), Acc, millrace:sql_options()) ->
    {ok, Acc, millrace:sql_summary() | stopped} | {error, millrace:failure(), Acc}.
fold(Client, Statement, Function, Acc, Options) ->
    Request = #{path => <<"/v1/sql?format=events">>, fold => {fun feed/2, #fold{function = Function, acc = Acc}}},
    case send(Client, Statement, Options, Request) of
        {ok, #{folded := {Ending, Fold}}} -> result(Fold, Ending);
        {ok, #{status := Status}} ->
            {error, millrace_client:failure(unexpected_answer, "the response has status ~b", [Status], no), Acc};
        {error, Failure} -> {error, Failure, Acc}
    end.

send(Client, Statement, Options, #{path := Path} = Request) ->
    case {millrace_options:argument(statement, text, Statement), millrace_options:check(sql, Options)} of
        {ok, ok} ->
            Text = unicode:characters_to_binary(Statement),
            Body = millrace_json:encode((maps:with([params], Options))#{sql => Text}),
            Headers = [{<<"Content-Type">>, <<"application/json">>}],
            Query = << <<"&fresh=", (atom_to_binary(Fresh))/binary>> || #{fresh := Fresh} <- [Options] >>,
            Post = Request#{method => <<"POST">>, path := <<Path/binary, Query/binary>>},
            %% A statement does not count against `pool_size', so it cannot block appends or its own function.
            millrace_client:request(Client, Post#{headers => Headers, body => Body}, #{
                deadline => millrace:deadline(Client), kind => own,
                timeout => maps:get(timeout, Options, ?TIMEOUT_MS)});
        {ok, Error} -> Error;
        {Error, _} -> Error
    end.

result(#fold{outcome = stopped, acc = Acc}, _) -> {ok, Acc, stopped};
result(#fold{outcome = {ended, #{<<"row_count">> := Count} = Document}, count = Count} = Fold, _) ->
    {ok, Fold#fold.acc, summary(Fold#fold.columns, Document)};
result(#fold{outcome = {error, Failure}, acc = Acc}, _) -> {error, Failure, Acc};
result(#fold{outcome = {raised, Class, Reason, Stack}}, _) -> erlang:raise(Class, Reason, Stack);
result(Fold, {error, Reason}) -> {error, incomplete(Reason, Fold), Fold#fold.acc};
result(Fold, _) -> {error, incomplete(missing_rows, Fold), Fold#fold.acc}.

incomplete(Reason, #fold{count = Count}) ->
    Format = "the result is incomplete after ~b rows (~0tp); run the statement again",
    millrace_client:failure(incomplete_result, Format, [Count, Reason], no).

summary(Columns, #{<<"row_count">> := Count, <<"warnings">> := Warnings, <<"scanned">> := Scanned}) ->
    #{columns => Columns, row_count => Count, warnings => Warnings,
      scanned_records => binary_to_integer(map_get(<<"records">>, Scanned)),
      scanned_bytes => binary_to_integer(map_get(<<"bytes">>, Scanned))}.

%% An exception is raised again by `result/2', after the connection has been closed.
feed(Bytes, #fold{input = Input} = Fold) ->
    try events(<<Input/binary, Bytes/binary>>, max(0, byte_size(Input) - 1), Fold)
    catch
        Class:Reason:Stack -> {stop, Fold#fold{outcome = {raised, Class, Reason, Stack}}}
    end.

%% The first `Searched' bytes contain no end of an event. After the last event, reading continues to the end of the
%% response, so that the connection can be reused.
events(_, _, #fold{outcome = {ended, _}} = Fold) -> {ok, Fold};
events(Input, Searched, #fold{outcome = running} = Fold) ->
    case binary:split(Input, <<"\n\n">>, [{scope, {Searched, byte_size(Input) - Searched}}]) of
        [Event, Rest] -> events(Rest, 0, event(binary:split(Event, <<"\ndata: ">>), Fold));
        [_] when byte_size(Input) > ?EVENT_BYTES_MAX ->
            {stop, Fold#fold{outcome = {error, incomplete(row_too_large, Fold)}}};
        [_] -> {ok, Fold#fold{input = Input}}
    end;
events(_, _, Fold) -> {stop, Fold}.

event([<<"event: ", Name/binary>>, Data], Fold) ->
    case {Name, millrace_json:decode(Data, exact)} of
        {_, {error, Reason}} -> Fold#fold{outcome = {error, incomplete(Reason, Fold)}};
        {<<"columns">>, {ok, Columns}} -> Fold#fold{columns = Columns};
        {<<"rows">>, {ok, Rows}} -> rows(Rows, Fold);
        {<<"end">>, {ok, Document}} -> Fold#fold{outcome = {ended, Document}};
        {<<"problem">>, {ok, #{<<"status">> := Status}}} ->
            Fold#fold{outcome = {error, millrace_client:problem(#{status => Status, headers => #{}, body => Data})}};
        _ -> Fold
    end;
event(_, Fold) -> Fold.

rows([], Fold) -> Fold;
rows([Row | Rest], #fold{function = Function, acc = Acc, count = Count} = Fold) ->
    Result = if
        is_function(Function, 3) -> Function(Row, Fold#fold.columns, Acc);
        true -> Function(Row, Acc)
    end,
    case Result of
        {ok, Changed} -> rows(Rest, Fold#fold{acc = Changed, count = Count + 1});
        {stop, Changed} -> Fold#fold{acc = Changed, outcome = stopped}
    end.
