%% @doc The telemetry events that the client emits.
%%
%% If your application includes <a href="https://hex.pm/packages/telemetry">telemetry</a>, subscribe to these events
%% with `telemetry:attach/4'. Without that library, no events are emitted. Durations are in native time units.
%%
%% <ul>
%% <li>`[millrace, request, stop]' is emitted after each HTTP attempt. Measurement: `duration'. Metadata: `client',
%% `method', `url', and `status' or `reason'.</li>
%% <li>`[millrace, producer, stop]' is emitted once per batch, and covers all its retries. Measurements: `duration',
%% `records', `bytes'. Metadata: `producer', `stream', `result' (`ok' or the error code).</li>
%% <li>`[millrace, producer, buffer]' is emitted after each batch. Measurement: `bytes' in the buffer. Metadata:
%% `producer', `stream'.</li>
%% <li>`[millrace, consumer, pull]' is emitted after each pull. Measurements: `messages', `backlog'. Metadata:
%% `consumer', `subscription'.</li>
%% <li>`[millrace, consumer, stop]' is emitted after each message. Measurement: `duration'. Metadata: `consumer',
%% `subscription', `result' (`ack', `nak', `term' or `crash').</li>
%% <li>`[millrace, consumer, problem]' is emitted when a consumer's request fails. Measurement: `count'. Metadata:
%% `consumer', `subscription', `error'.</li>
%% </ul>
-module(millrace_telemetry).

-export([execute/3]).

%% @private
-spec execute([atom()], map(), map()) -> ok.
execute(Event, Measurements, Metadata) ->
    %% The call is dynamic, so that static checks pass without the optional library.
    Library = telemetry,
    case erlang:function_exported(Library, execute, 3) of
        true ->
            _ = Library:execute([millrace | Event], Measurements, Metadata),
            ok;
        false -> ok
    end.
