// The route table, with one entry for each operation in `openapi.yaml`.

enum Routes {
  static let all: [Route] =
    streams + records + durableStreams + subscriptions + consumption + webhooks + connectorTypes
    + connectors + inboxes + queries + views
    + cluster + tokens + browsers + monitoring + operation

  static let streams: [Route] = [
    Route(
      "GET", "/v1/streams", "listStreams", StreamHandlers.list, .refreshesCatalog,
      on: .checkedByHandler,
      needs: .anyOfStreams),
    Route(
      "PUT", "/v1/streams/{stream}", "ensureStream", StreamHandlers.ensure, .refreshesCatalog,
      on: .stream, needs: .manageStreams),
    Route(
      "GET", "/v1/streams/{stream}", "getStream", StreamHandlers.get, .refreshesCatalog,
      on: .stream, needs: .anyOfStreams),
    Route(
      "PATCH", "/v1/streams/{stream}", "changeStream", StreamHandlers.change, .refreshesCatalog,
      on: .stream, needs: .manageStreams),
    Route(
      "DELETE", "/v1/streams/{stream}", "deleteStream", StreamHandlers.delete, .refreshesCatalog,
      on: .stream, needs: .manageStreams),
    Route(
      "POST", "/v1/streams/{stream}:trim", "trimStream", TrimHandlers.trimStream, .hasDryRun,
      on: .stream, needs: .manageStreams),
    Route(
      "POST", "/v1/streams/{stream}:close", "closeStream", CloseHandler.close, on: .stream,
      needs: .appendToStreams),
    Route(
      "GET", "/v1/streams/{stream}/shards", "listShards", StreamHandlers.shards,
      on: .stream, needs: .anyOfStreams),
    Route(
      "POST", "/v1/streams/{stream}/shards/{shard}:trim", "trimShard", TrimHandlers.trimShard,
      .hasDryRun,
      on: .stream, needs: .manageStreams),
  ]

  static let records: [Route] = [
    Route(
      "GET", "/v1/streams/{stream}/records:browse", "browseStream", BrowseHandler.browse,
      [.isBulk, .isCompressible],
      on: .stream, needs: .readStreams),
    Route(
      "GET", "/v1/records", "readStreams", MultiReadHandler.read,
      [.isBulk, .isCompressible, .servesWhileStopping],
      on: .checkedByHandler, needs: .readStreams),
    Route(
      "GET", "/v1/streams/{stream}/keys/{key}", "getLastRecord", LastRecordHandler.get,
      [.isBulk, .isCompressible],
      on: .stream, needs: .readStreams),
    Route(
      "GET", "/v1/streams/{stream}/records", "readStream", ReadHandlers.readStream,
      [.isBulk, .isCompressible, .servesWhileStopping], on: .stream, needs: .readStreams),
    Route(
      "GET", "/v1/streams/{stream}/shards/{shard}/records", "readShard", ReadHandlers.readShard,
      [.isBulk, .isCompressible, .servesWhileStopping], on: .stream, needs: .readStreams),
    Route(
      "POST", "/v1/streams/{stream}/records", "appendToStream", AppendHandlers.appendToStream,
      .acceptsOpenBody, on: .stream, needs: .appendToStreams),
    Route(
      "PUT", "/v1/streams/{stream}/records", "uploadToStream", AppendHandlers.appendToStream,
      .acceptsOpenBody, on: .stream, needs: .appendToStreams),
    Route(
      "POST", "/v1/streams/{stream}/shards/{shard}/records", "appendToShard",
      AppendHandlers.appendToShard, .acceptsOpenBody, on: .stream, needs: .appendToStreams),
    Route(
      "PUT", "/v1/streams/{stream}/shards/{shard}/records", "uploadToShard",
      AppendHandlers.appendToShard, .acceptsOpenBody, on: .stream, needs: .appendToStreams),
    Route(
      "POST", "/v1/sql", "runSQL", StatementExecution.run,
      [.isBulk, .isCompressible, .acceptsForm],
      on: .checkedByHandler, needs: .runSQL),
  ]

  static let queries: [Route] = [
    Route(
      "GET", "/v1/queries", "listQueries", QueryHandlers(.query).list, .refreshesCatalog,
      on: .checkedByHandler, needs: .manageQueries),
    Route(
      "PUT", "/v1/queries/{query}", "ensureQuery", QueryHandlers(.query).ensure, .refreshesCatalog,
      on: .query, needs: .manageQueries),
    Route(
      "GET", "/v1/queries/{query}", "getQuery", QueryHandlers(.query).get, .refreshesCatalog,
      on: .query, needs: .manageQueries),
    Route(
      "DELETE", "/v1/queries/{query}", "deleteQuery", QueryHandlers(.query).delete,
      .refreshesCatalog,
      on: .query, needs: .manageQueries),
    Route(
      "POST", "/v1/queries/{query}:pause", "pauseQuery", QueryHandlers(.query).pause,
      .refreshesCatalog,
      on: .query, needs: .manageQueries),
    Route(
      "POST", "/v1/queries/{query}:resume", "resumeQuery", QueryHandlers(.query).resume,
      .refreshesCatalog,
      on: .query, needs: .manageQueries),
    Route(
      "POST", "/v1/queries/{query}:reset", "resetQuery", QueryHandlers(.query).reset,
      .refreshesCatalog,
      on: .query, needs: .manageQueries),
  ]

  static let views: [Route] = [
    Route(
      "GET", "/v1/views", "listViews", QueryHandlers(.view).list, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfViews),
    Route(
      "PUT", "/v1/views/{view}", "ensureView", QueryHandlers(.view).ensure, .refreshesCatalog,
      on: .view, needs: .manageQueries),
    Route(
      "GET", "/v1/views/{view}", "getView", QueryHandlers(.view).get, .refreshesCatalog,
      on: .view, needs: .anyOfViews),
    Route(
      "DELETE", "/v1/views/{view}", "deleteView", QueryHandlers(.view).delete, .refreshesCatalog,
      on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:pause", "pauseView", QueryHandlers(.view).pause, .refreshesCatalog,
      on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:resume", "resumeView", QueryHandlers(.view).resume,
      .refreshesCatalog,
      on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:reset", "resetView", QueryHandlers(.view).reset, .refreshesCatalog,
      on: .view, needs: .manageQueries),
    Route(
      "GET", "/v1/views/{view}/rows", "listRows", RowHandlers.list,
      [.isBulk, .isCompressible, .servesWhileStopping, .servesOnAnyNode], on: .view,
      needs: .readStreams),
    Route(
      "GET", "/v1/views/{view}/rows/{key}", "getRow", RowHandlers.get,
      [.isBulk, .isCompressible, .servesWhileStopping, .servesOnAnyNode], on: .view,
      needs: .readStreams),
  ]

  static let durableStreams: [Route] = [
    Route(
      "PUT", "/v1/stream/{stream}", "createDurableStream", DurableCreation.handle,
      [.isDurableStreams, .refreshesCatalog], on: .stream, needs: .createOrManageStreams),
    Route(
      "POST", "/v1/stream/{stream}", "appendToDurableStream", DurableAppend.handle,
      .isDurableStreams, on: .stream, needs: .appendToStreams),
    Route(
      "GET", "/v1/stream/{stream}", "readDurableStream", DurableRead.handle,
      [.isDurableStreams, .isBulk, .isCompressible, .servesWhileStopping], on: .stream,
      needs: .readStreams),
    Route(
      "HEAD", "/v1/stream/{stream}", "describeDurableStream", DurableMetadata.describe,
      .isDurableStreams, on: .stream, needs: .anyOfStreams),
    Route(
      "DELETE", "/v1/stream/{stream}", "deleteDurableStream", DurableMetadata.delete,
      [.isDurableStreams, .refreshesCatalog], on: .stream, needs: .manageStreams),
  ]

  static let subscriptions: [Route] = [
    Route(
      "GET", "/v1/subscriptions", "listSubscriptions", SubscriptionHandlers.list, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfSubscriptions),
    Route(
      "PUT", "/v1/subscriptions/{subscription}", "ensureSubscription", SubscriptionHandlers.ensure,
      on: .subscription, needs: .manageSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}", "getSubscription", SubscriptionStateHandlers.get,
      .refreshesCatalog, on: .subscription, needs: .anyOfSubscriptions),
    Route(
      "PATCH", "/v1/subscriptions/{subscription}", "changeSubscription",
      SubscriptionHandlers.change, .usesStreams, on: .subscription, needs: .manageSubscriptions),
    Route(
      "DELETE", "/v1/subscriptions/{subscription}", "deleteSubscription",
      SubscriptionHandlers.delete, on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}/secrets:rotate", "rotateSecret",
      SecretHandlers.rotate, on: .subscription, needs: .manageSubscriptions),
  ]

  static let webhooks: [Route] = [
    Route(
      "POST", "/v1/subscriptions/{subscription}:test", "testWebhook", WebhookHandlers.test,
      on: .subscription, needs: .manageSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/attempts", "listAttempts", WebhookHandlers.attempts,
      on: .subscription, needs: .manageSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/attempts/{attempt}/request", "getAttemptRequest",
      WebhookHandlers.attemptRequest, .usesStreams, on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}/attempts/{attempt}:resend", "resendAttempt",
      WebhookHandlers.resend, .usesStreams, on: .subscription, needs: .manageSubscriptions),
  ]

  /// The rights on an inbox are those on its stream, which the handlers check.
  static let inboxes: [Route] = [
    Route(
      "GET", "/v1/inboxes", "listInboxes", InboxHandlers.list, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfStreams),
    Route(
      "PUT", "/v1/inboxes/{inbox}", "ensureInbox", InboxHandlers.ensure,
      [.refreshesCatalog, .isAudited], on: .checkedByHandler, needs: .appendToStreams),
    Route(
      "GET", "/v1/inboxes/{inbox}", "getInbox", InboxHandlers.get, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfStreams),
    Route(
      "PATCH", "/v1/inboxes/{inbox}", "changeInbox", InboxHandlers.change,
      [.refreshesCatalog, .isAudited], on: .checkedByHandler, needs: .appendToStreams),
    Route(
      "DELETE", "/v1/inboxes/{inbox}", "deleteInbox", InboxHandlers.delete, .refreshesCatalog,
      on: .checkedByHandler, needs: .deleteInboxes),
    Route(
      "POST", "/v1/inboxes/{inbox}/secrets:rotate", "rotateInboxSecret", InboxHandlers.rotate,
      [.refreshesCatalog, .isAudited], on: .checkedByHandler, needs: .appendToStreams),
    Route(
      "GET", "/v1/inboxes/{inbox}/rejections", "listInboxRejections", InboxHandlers.rejections,
      .refreshesCatalog, on: .checkedByHandler, needs: .anyOfStreams),
    Route(
      "POST", "/hooks/{inbox}", "receiveWebhook", InboxReceiver.receive, .verifiesSender,
      needs: nil),
    Route("GET", "/hooks/{inbox}", "probeInbox", InboxReceiver.probe, .verifiesSender, needs: nil),
  ]

  /// Routes that consume from a subscription, or inspect and control its delivery.
  static let consumption: [Route] = [
    Route(
      "POST", "/v1/subscriptions/{subscription}:pull", "pull", PullHandlers.pull,
      [.isBulk, .isCompressible],
      staysOpen: PullHandlers.waits, on: .subscription, needs: .consumeSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:ack", "settle", AckHandlers.ack,
      .servesWhileStopping, on: .subscription, needs: .consumeSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/messages", "streamMessages",
      MessageHandlers.messages, .servesWhileStopping, staysOpen: { _ in true },
      on: .subscription, needs: .consumeSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/consumers", "listConsumers",
      DeliveryListHandlers.consumers, on: .subscription, needs: .anyOfSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/in_flight", "listInFlight",
      DeliveryListHandlers.inFlight, on: .subscription, needs: .anyOfSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/dead_letters", "listDeadLetters",
      DeliveryListHandlers.deadLetters, on: .subscription, needs: .anyOfSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}/dead_letters:replay", "replayDeadLetters",
      SeekHandlers.replayDeadLetters, .usesStreams, on: .subscription,
      needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:pause", "pause", SubscriptionStateHandlers.pause,
      on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:resume", "resume", SubscriptionStateHandlers.resume,
      on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:seek", "seek", SeekHandlers.seek,
      [.usesStreams, .hasDryRun],
      on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:replay", "replay", SeekHandlers.replay,
      .usesStreams, on: .subscription, needs: .manageSubscriptions),
  ]

  static let connectorTypes: [Route] = [
    Route(
      "GET", "/v1/connector_types", "listConnectorTypes", ConnectorTypeHandlers.list,
      needs: .connectors),
    Route(
      "GET", "/v1/connector_types/{type}", "getConnectorType", ConnectorTypeHandlers.get,
      needs: .connectors),
    Route(
      "POST", "/v1/connector_types/{type}:check", "checkConfiguration",
      ConnectorTypeHandlers.check, needs: .connectors),
    Route(
      "POST", "/v1/connector_types/{type}:discover", "discoverStreams",
      ConnectorTypeHandlers.discover, needs: .connectors),
  ]

  static let connectors: [Route] = [
    Route(
      "GET", "/v1/connectors", "listConnectors", ConnectorHandlers.list, .refreshesCatalog,
      needs: .connectors),
    Route(
      "PUT", "/v1/connectors/{connector}", "ensureConnector", ConnectorHandlers.ensure,
      on: .connector, needs: .connectors),
    Route(
      "GET", "/v1/connectors/{connector}", "getConnector", ConnectorHandlers.get, .refreshesCatalog,
      on: .connector, needs: .connectors),
    Route(
      "PATCH", "/v1/connectors/{connector}", "changeConnector", ConnectorHandlers.change,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "DELETE", "/v1/connectors/{connector}", "deleteConnector", ConnectorHandlers.delete,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:pause", "pauseConnector", ConnectorHandlers.pause,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:resume", "resumeConnector", ConnectorHandlers.resume,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:restart", "restartConnector", ConnectorHandlers.restart,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:reset", "resetConnector", ConnectorHandlers.reset,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "GET", "/v1/connectors/{connector}/state", "getCheckpoint", ConnectorHandlers.state,
      on: .connector, needs: .connectors),
    Route(
      "GET", "/v1/connectors/{connector}/logs", "readLogs", ReadHandlers.readLogs,
      [.isBulk, .servesWhileStopping], staysOpen: ReadHandlers.staysOpen, on: .connector,
      needs: .connectors),
  ]

  static let cluster: [Route] = [
    Route(
      "GET", "/v1/cluster", "getCluster", ClusterHandlers.get, .servesWhileStopping,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/nodes", "listNodes", ClusterHandlers.nodes, .servesWhileStopping,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/nodes/{node}/shards", "listNodeShards", ClusterHandlers.shards,
      .refreshesCatalog, needs: .cluster),
    Route(
      "POST", "/v1/cluster/nodes/{node}:drain", "drainNode", ClusterHandlers.drain,
      needs: .cluster),
    Route(
      "POST", "/v1/cluster/nodes/{node}:resume", "resumeNode", ClusterHandlers.resume,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/events", "followCluster", ClusterHandlers.events, .servesWhileStopping,
      needs: .cluster),
  ]

  static let tokens: [Route] = [
    Route("GET", "/v1/tokens", "listTokens", TokenHandlers.list, .refreshesCatalog, needs: .admin),
    Route(
      "PUT", "/v1/tokens/{token}", "ensureToken", TokenHandlers.ensure, .refreshesCatalog,
      needs: .admin),
    Route(
      "GET", "/v1/tokens/{token}", "getToken", TokenHandlers.get, .refreshesCatalog, needs: .admin),
    Route(
      "PATCH", "/v1/tokens/{token}", "changeToken", TokenHandlers.change, .refreshesCatalog,
      needs: .admin),
    Route(
      "DELETE", "/v1/tokens/{token}", "deleteToken", TokenHandlers.delete, .refreshesCatalog,
      needs: .admin),
    Route(
      "POST", "/v1/tokens/{token}/secrets:rotate", "rotateToken", TokenHandlers.rotate,
      .refreshesCatalog, needs: .admin),
  ]

  static let browsers: [Route] = [
    Route(
      "POST", "/v1/tickets", "makeTicket", TicketHandlers.make, on: .checkedByHandler,
      needs: .readStreams),
    Route(
      "PUT", "/console/session", "signIn", TicketHandlers.signIn, on: .checkedByHandler,
      needs: .any),
    Route("DELETE", "/console/session", "signOut", TicketHandlers.signOut, needs: nil),
  ]

  static let monitoring: [Route] = [
    Route(
      "GET", "/v1/whoami", "whoami", MonitoringHandlers.whoami, on: .checkedByHandler, needs: .any),
    Route(
      "GET", "/v1/problems", "listProblems", MonitoringHandlers.problems, on: .checkedByHandler,
      needs: .any),
    Route("GET", "/v1/history", "getHistory", MonitoringHandlers.history, needs: .monitoring),
  ]

  static let operation: [Route] = [
    Route("GET", "/livez", "livez", OperationHandlers.livez, .servesWhileStopping, needs: nil),
    Route("GET", "/readyz", "readyz", OperationHandlers.readyz, needs: nil),
    Route(
      "GET", "/metrics", "metrics", OperationHandlers.metrics, .servesWhileStopping,
      needs: .metrics),
    Route(
      "GET", "/v1/backup", "takeBackup", BackupHandler.take, [.isBulk, .isAudited], needs: .admin),
    Route("GET", "/openapi.yaml", "openapi", OperationHandlers.openapi, needs: nil),
    Route("GET", "/docs", "docs", ConsolePage.docs, needs: nil),
    Route("GET", "/", "home", ConsolePage.home, needs: nil),
    Route("GET", "/console", "console", ConsolePage.home, needs: nil),
    Route("GET", "/console/tail.html", "tailPage", ConsolePage.home, needs: nil),
    Route("GET", "/console/{page}", "consolePage", ConsolePage.page, needs: nil),
    Route("GET", "/console/{page}/{name}", "consoleDetailPage", ConsolePage.page, needs: nil),
    Route(
      "GET", "/console/assets/{folder}/{file}", "consoleAsset", ConsolePage.asset, .isStaticFile,
      needs: nil),
  ]
}
