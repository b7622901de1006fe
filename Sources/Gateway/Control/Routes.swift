// The route table, with one entry for each operation in `openapi.yaml`.

enum Routes {
  static let all: [Route] =
    streams + records + durableStreams + subscriptions + consumption + webhooks + connectorTypes
    + connectors + inboxes + queries + views
    + cluster + tokens + browsers + monitoring + operation

  private static let readStream = ReadHandlers.readStream(exporter: TableExport.start)
  private static let readShard = ReadHandlers.readShard(exporter: TableExport.start)
  private static let listRows = RowHandlers.list(exporter: TableExport.start)

  static let streams: [Route] = [
    Route(
      "GET", "/v1/streams", "listStreams", async: StreamHandlers.list, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfStreams),
    Route(
      "PUT", "/v1/streams/{stream}", "ensureStream", async: StreamHandlers.ensure,
      .refreshesCatalog, on: .stream, needs: .manageStreams),
    Route(
      "GET", "/v1/streams/{stream}", "getStream", async: StreamHandlers.get, .refreshesCatalog,
      on: .stream, needs: .anyOfStreams),
    Route(
      "PATCH", "/v1/streams/{stream}", "changeStream", async: StreamHandlers.change,
      .refreshesCatalog, on: .stream, needs: .manageStreams),
    Route(
      "DELETE", "/v1/streams/{stream}", "deleteStream", async: StreamHandlers.delete,
      .refreshesCatalog, on: .stream, needs: .manageStreams),
    Route(
      "POST", "/v1/streams/{stream}:trim", "trimStream", async: TrimHandlers.trimStream, .hasDryRun,
      on: .stream, needs: .manageStreams),
    Route(
      "POST", "/v1/streams/{stream}:close", "closeStream", CloseHandler.close, on: .stream,
      needs: .appendToStreams),
    Route(
      "POST", "/v1/streams/{stream}:erase", "eraseKey", async: ErasureHandlers.erase,
      [.hasDryRun, .refreshesCatalog], on: .stream, needs: .eraseStreams),
    Route(
      "GET", "/v1/streams/{stream}/erasures", "listErasures", async: ErasureHandlers.list,
      .refreshesCatalog, on: .stream, needs: .inspectErasures),
    Route(
      "POST", "/v1/streams/{stream}/erasures:dismiss", "dismissErasureCopies",
      async: IncompleteErasures.dismiss, .refreshesCatalog, on: .stream, needs: .eraseStreams),
    Route(
      "GET", "/v1/streams/{stream}/erasures/{erasure}", "getErasure", async: ErasureHandlers.get,
      .refreshesCatalog, on: .stream, needs: .inspectErasures),
    Route(
      "GET", "/v1/streams/{stream}/table", "getTable", async: TableHandler.get, .refreshesCatalog,
      on: .stream, needs: .readStreams),
    Route(
      "GET", "/v1/streams/{stream}/tier", "getTier", async: TierHandler.get, .refreshesCatalog,
      on: .stream, needs: .anyOfStreams),
    Route(
      "GET", "/v1/streams/{stream}/rejections", "listStreamRejections",
      async: StreamRejections.list,
      .refreshesCatalog, on: .stream, needs: .anyOfStreams),
    Route(
      "GET", "/v1/streams/{stream}/resources", "listStreamResources",
      async: RelatedResources.ofStream,
      .refreshesCatalog, on: .stream, needs: .anyOfStreams),
    Route(
      "GET", "/v1/streams/{stream}/shards", "listShards", async: StreamHandlers.shards, on: .stream,
      needs: .anyOfStreams),
    Route(
      "POST", "/v1/streams/{stream}/shards/{shard}:trim", "trimShard",
      async: TrimHandlers.trimShard, .hasDryRun, on: .stream, needs: .manageStreams),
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
      "GET", "/v1/streams/{stream}/records", "readStream", readStream,
      [.isBulk, .isCompressible, .servesWhileStopping, .exports], on: .stream, needs: .readStreams),
    Route(
      "GET", "/v1/streams/{stream}/shards/{shard}/records", "readShard", readShard,
      [.isBulk, .isCompressible, .servesWhileStopping, .exports], on: .stream, needs: .readStreams),
    Route(
      "POST", "/v1/streams/{stream}/records", "appendToStream", AppendHandlers.appendToStream,
      .acceptsOpenBody, on: .stream, needs: .appendToStreams, direct: DirectAppend.handler),
    Route(
      "PUT", "/v1/streams/{stream}/records", "uploadToStream", AppendHandlers.appendToStream,
      .acceptsOpenBody, on: .stream, needs: .appendToStreams),
    Route(
      "POST", "/v1/streams/{stream}/shards/{shard}/records", "appendToShard",
      AppendHandlers.appendToShard, .acceptsOpenBody, on: .stream, needs: .appendToStreams,
      direct: DirectAppend.handler),
    Route(
      "PUT", "/v1/streams/{stream}/shards/{shard}/records", "uploadToShard",
      AppendHandlers.appendToShard, .acceptsOpenBody, on: .stream, needs: .appendToStreams),
    Route(
      "POST", "/v1/sql", "runSQL", StatementExecution.run,
      [.isBulk, .isCompressible, .acceptsForm],
      on: .checkedByHandler, needs: .runSQL),
    Route(
      "GET", "/v1/sql", "getSQLResult", StatementExecution.runFromURL,
      [.isBulk, .isCompressible, .exports], on: .checkedByHandler, needs: .runSQL),
  ]

  static let queries: [Route] = [
    Route(
      "GET", "/v1/queries", "listQueries", async: QueryHandlers(.query).list, .refreshesCatalog,
      on: .checkedByHandler, needs: .manageQueries),
    Route(
      "PUT", "/v1/queries/{query}", "ensureQuery", async: QueryHandlers(.query).ensure,
      .refreshesCatalog, on: .query, needs: .manageQueries),
    Route(
      "GET", "/v1/queries/{query}", "getQuery", async: QueryHandlers(.query).get, .refreshesCatalog,
      on: .query, needs: .manageQueries),
    Route(
      "PATCH", "/v1/queries/{query}", "changeQuery", async: QueryHandlers(.query).patch,
      .refreshesCatalog, on: .query, needs: .manageQueries),
    Route(
      "DELETE", "/v1/queries/{query}", "deleteQuery", async: QueryHandlers(.query).delete,
      .refreshesCatalog, on: .query, needs: .manageQueries),
    Route(
      "POST", "/v1/queries/{query}:pause", "pauseQuery", async: QueryHandlers(.query).pause,
      .refreshesCatalog, on: .query, needs: .manageQueries),
    Route(
      "POST", "/v1/queries/{query}:resume", "resumeQuery", async: QueryHandlers(.query).resume,
      .refreshesCatalog, on: .query, needs: .manageQueries),
    Route(
      "POST", "/v1/queries/{query}:reset", "resetQuery", async: QueryHandlers(.query).reset,
      .refreshesCatalog, on: .query, needs: .manageQueries),
  ]

  static let views: [Route] = [
    Route(
      "GET", "/v1/views", "listViews", async: QueryHandlers(.view).list, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfViews),
    Route(
      "PUT", "/v1/views/{view}", "ensureView", async: QueryHandlers(.view).ensure,
      .refreshesCatalog, on: .view, needs: .manageQueries),
    Route(
      "GET", "/v1/views/{view}", "getView", async: QueryHandlers(.view).get, .refreshesCatalog,
      on: .view, needs: .anyOfViews),
    Route(
      "PATCH", "/v1/views/{view}", "changeView", async: QueryHandlers(.view).patch,
      .refreshesCatalog, on: .view, needs: .manageQueries),
    Route(
      "DELETE", "/v1/views/{view}", "deleteView", async: QueryHandlers(.view).delete,
      .refreshesCatalog, on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:pause", "pauseView", async: QueryHandlers(.view).pause,
      .refreshesCatalog, on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:resume", "resumeView", async: QueryHandlers(.view).resume,
      .refreshesCatalog, on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:reset", "resetView", async: QueryHandlers(.view).reset,
      .refreshesCatalog, on: .view, needs: .manageQueries),
    Route(
      "POST", "/v1/views/{view}:erase", "eraseRow", async: RowErasureHandlers.erase,
      [.hasDryRun, .refreshesCatalog], on: .view, needs: .eraseStreams),
    Route(
      "GET", "/v1/views/{view}/erasures/{erasure}", "getViewErasure", async: RowErasureHandlers.get,
      .refreshesCatalog, on: .view, needs: .inspectErasures),
    Route(
      "GET", "/v1/views/{view}/rows", "listRows", listRows,
      [.isBulk, .isCompressible, .servesWhileStopping, .servesOnAnyNode, .exports], on: .view,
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
      "DELETE", "/v1/stream/{stream}", "deleteDurableStream", async: StreamHandlers.deleteDurable,
      [.isDurableStreams, .refreshesCatalog], on: .stream, needs: .manageStreams),
  ]

  static let subscriptions: [Route] = [
    Route(
      "GET", "/v1/subscriptions", "listSubscriptions", async: SubscriptionHandlers.list,
      .refreshesCatalog, on: .checkedByHandler, needs: .anyOfSubscriptions),
    Route(
      "PUT", "/v1/subscriptions/{subscription}", "ensureSubscription",
      async: SubscriptionHandlers.ensure, on: .subscription, needs: .manageSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}", "getSubscription",
      async: SubscriptionStateHandlers.get, .refreshesCatalog, on: .subscription,
      needs: .inspectOrOperate),
    Route(
      "PATCH", "/v1/subscriptions/{subscription}", "changeSubscription",
      async: SubscriptionHandlers.change, .usesStreams, on: .subscription,
      needs: .manageOrOperate),
    Route(
      "DELETE", "/v1/subscriptions/{subscription}", "deleteSubscription",
      async: SubscriptionHandlers.delete, on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}/secrets:rotate", "rotateSecret",
      async: SecretHandlers.rotate, on: .subscription, needs: .manageOrOperate),
  ]

  static let webhooks: [Route] = [
    Route(
      "POST", "/v1/subscriptions/{subscription}/links", "createEndpointLink",
      EndpointLinkHandler.issue, [.usesStreams, .refreshesCatalog, .servesOnAnyNode],
      on: .subscription, needs: .manageOrOperate),
    Route(
      "POST", "/v1/subscriptions/{subscription}:test", "testWebhook", async: WebhookHandlers.test,
      on: .subscription, needs: .manageOrOperate),
    Route(
      "GET", "/v1/subscriptions/{subscription}/attempts", "listAttempts",
      async: WebhookHandlers.attempts, on: .subscription, needs: .manageOrOperate),
    Route(
      "GET", "/v1/subscriptions/{subscription}/attempts/{attempt}/request", "getAttemptRequest",
      async: WebhookHandlers.attemptRequest, .usesStreams, on: .subscription,
      needs: .manageOrOperate),
    Route(
      "POST", "/v1/subscriptions/{subscription}/attempts/{attempt}:resend", "resendAttempt",
      async: WebhookHandlers.resend, .usesStreams, on: .subscription, needs: .manageOrOperate),
  ]

  /// The rights on an inbox are those on its stream, which the handlers check.
  static let inboxes: [Route] = [
    Route(
      "GET", "/v1/inboxes", "listInboxes", InboxHandlers.list, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfStreams),
    Route(
      "PUT", "/v1/inboxes/{inbox}", "ensureInbox", async: InboxHandlers.ensure,
      [.refreshesCatalog, .isAudited], on: .checkedByHandler, needs: .appendToStreams),
    Route(
      "GET", "/v1/inboxes/{inbox}", "getInbox", InboxHandlers.get, .refreshesCatalog,
      on: .checkedByHandler, needs: .anyOfStreams),
    Route(
      "PATCH", "/v1/inboxes/{inbox}", "changeInbox", async: InboxHandlers.change,
      [.refreshesCatalog, .isAudited], on: .checkedByHandler, needs: .appendToStreams),
    Route(
      "DELETE", "/v1/inboxes/{inbox}", "deleteInbox", async: InboxHandlers.delete,
      .refreshesCatalog, on: .checkedByHandler, needs: .deleteInboxes),
    Route(
      "POST", "/v1/inboxes/{inbox}/secrets:rotate", "rotateInboxSecret",
      async: InboxHandlers.rotate, [.refreshesCatalog, .isAudited], on: .checkedByHandler,
      needs: .appendToStreams),
    Route(
      "GET", "/v1/inboxes/{inbox}/rejections", "listInboxRejections",
      async: InboxHandlers.rejections, .refreshesCatalog, on: .checkedByHandler,
      needs: .anyOfStreams),
    Route(
      "POST", "/hooks/{inbox}", "receiveWebhook", InboxReceiver.receive, .verifiesSender,
      needs: nil),
    Route(
      "POST", "/hooks/{inbox}/v1/batch", "receiveSegmentBatch", InboxReceiver.receive,
      .verifiesSender, needs: nil),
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
      async: DeliveryListHandlers.consumers, on: .subscription, needs: .anyOfSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/in_flight", "listInFlight",
      async: DeliveryListHandlers.inFlight, on: .subscription, needs: .anyOfSubscriptions),
    Route(
      "GET", "/v1/subscriptions/{subscription}/retries", "listRetries", async: RetryHandlers.list,
      on: .subscription, needs: .inspectOrOperate),
    Route(
      "POST", "/v1/subscriptions/{subscription}:retry", "retryNow", async: RetryHandlers.retry,
      on: .subscription, needs: .manageOrOperate),
    Route(
      "GET", "/v1/subscriptions/{subscription}/dead_letters", "listDeadLetters",
      async: DeliveryListHandlers.deadLetters, on: .subscription, needs: .inspectOrOperate),
    Route(
      "POST", "/v1/subscriptions/{subscription}/dead_letters:replay", "replayDeadLetters",
      async: SeekHandlers.replayDeadLetters, .usesStreams, on: .subscription,
      needs: .manageOrOperate),
    Route(
      "POST", "/v1/subscriptions/{subscription}:pause", "pause",
      async: SubscriptionStateHandlers.pause, on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:resume", "resume",
      async: SubscriptionStateHandlers.resume, on: .subscription, needs: .manageOrOperate),
    Route(
      "POST", "/v1/subscriptions/{subscription}:seek", "seek", async: SeekHandlers.seek,
      [.usesStreams, .hasDryRun], on: .subscription, needs: .manageSubscriptions),
    Route(
      "POST", "/v1/subscriptions/{subscription}:replay", "replay", async: SeekHandlers.replay,
      .usesStreams, on: .subscription, needs: .manageSubscriptions),
  ]

  static let connectorTypes: [Route] = [
    Route(
      "GET", "/v1/connector_types", "listConnectorTypes", ConnectorTypeHandlers.list,
      needs: .connectors),
    Route(
      "GET", "/v1/connector_types/{type}", "getConnectorType", async: ConnectorTypeHandlers.get,
      needs: .connectors),
    Route(
      "POST", "/v1/connector_types/{type}:check", "checkConfiguration",
      async: ConnectorTypeHandlers.check, needs: .connectors),
    Route(
      "POST", "/v1/connector_types/{type}:discover", "discoverStreams",
      async: ConnectorTypeHandlers.discover, needs: .connectors),
  ]

  static let connectors: [Route] = [
    Route(
      "GET", "/v1/connectors", "listConnectors", async: ConnectorHandlers.list, .refreshesCatalog,
      needs: .connectors),
    Route(
      "PUT", "/v1/connectors/{connector}", "ensureConnector", async: ConnectorHandlers.ensure,
      on: .connector, needs: .connectors),
    Route(
      "GET", "/v1/connectors/{connector}", "getConnector", async: ConnectorHandlers.get,
      .refreshesCatalog, on: .connector, needs: .connectors),
    Route(
      "PATCH", "/v1/connectors/{connector}", "changeConnector", async: ConnectorHandlers.change,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "DELETE", "/v1/connectors/{connector}", "deleteConnector", async: ConnectorHandlers.delete,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:pause", "pauseConnector", async: ConnectorHandlers.pause,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:resume", "resumeConnector",
      async: ConnectorHandlers.resume, .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:restart", "restartConnector",
      async: ConnectorHandlers.restart, .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:reset", "resetConnector", async: ConnectorHandlers.reset,
      .usesStreams, on: .connector, needs: .connectors),
    Route(
      "POST", "/v1/connectors/{connector}:dismiss", "dismissConnector",
      async: ConnectorHandlers.dismiss, .usesStreams, on: .connector, needs: .connectors),
    Route(
      "GET", "/v1/connectors/{connector}/state", "getCheckpoint", async: ConnectorHandlers.state,
      on: .connector, needs: .connectors),
    Route(
      "GET", "/v1/connectors/{connector}/logs", "readLogs", ReadHandlers.readLogs,
      [.isBulk, .servesWhileStopping], staysOpen: ReadHandlers.staysOpen, on: .connector,
      needs: .connectors),
  ]

  static let cluster: [Route] = [
    Route(
      "GET", "/v1/cluster", "getCluster", async: ClusterHandlers.get, .servesWhileStopping,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/verification", "verifyCluster", async: VerificationHandler.get,
      .refreshesCatalog, needs: .admin),
    Route(
      "POST", "/v1/cluster:enable-pools", "enablePools", async: ClusterHandlers.enablePools,
      needs: .cluster),
    Route(
      "POST", "/v1/cluster:finish-upgrade", "finishUpgrade", async: ClusterHandlers.finishUpgrade,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/nodes", "listNodes", async: ClusterHandlers.nodes, .servesWhileStopping,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/nodes/{node}/shards", "listNodeShards", async: ClusterHandlers.shards,
      .refreshesCatalog, needs: .cluster),
    Route(
      "POST", "/v1/cluster/nodes/{node}:drain", "drainNode", async: ClusterHandlers.drain,
      needs: .cluster),
    Route(
      "POST", "/v1/cluster/nodes/{node}:resume", "resumeNode", async: ClusterHandlers.resume,
      needs: .cluster),
    Route(
      "GET", "/v1/cluster/events", "followCluster", ClusterHandlers.events, .servesWhileStopping,
      needs: .cluster),
  ]

  static let tokens: [Route] = [
    Route("GET", "/v1/tokens", "listTokens", TokenHandlers.list, .refreshesCatalog, needs: .admin),
    Route(
      "PUT", "/v1/tokens/{token}", "ensureToken", async: TokenHandlers.ensure, .refreshesCatalog,
      needs: .admin),
    Route(
      "GET", "/v1/tokens/{token}", "getToken", TokenHandlers.get, .refreshesCatalog, needs: .admin),
    Route(
      "PATCH", "/v1/tokens/{token}", "changeToken", async: TokenHandlers.change, .refreshesCatalog,
      needs: .admin),
    Route(
      "DELETE", "/v1/tokens/{token}", "deleteToken", async: RevocationHandler.delete,
      .refreshesCatalog,
      needs: .admin),
    Route(
      "GET", "/v1/tokens/{token}/resources", "listTokenResources", RelatedResources.ofToken,
      .refreshesCatalog, needs: .admin),
    Route(
      "POST", "/v1/tokens/{token}/secrets:rotate", "rotateToken", async: TokenHandlers.rotate,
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
      "GET", "/v1/problems", "listProblems", async: MonitoringHandlers.problems,
      on: .checkedByHandler, needs: .any),
    Route(
      "POST", "/v1/problems:dismiss", "dismissLoss", async: MonitoringHandlers.dismiss,
      .refreshesCatalog, on: .checkedByHandler, needs: .manageReaders),
    Route(
      "GET", "/v1/history", "getHistory", async: MonitoringHandlers.history, needs: .monitoring),
  ]

  static let operation: [Route] = [
    Route("GET", "/livez", "livez", OperationHandlers.livez, .servesWhileStopping, needs: nil),
    Route("GET", "/readyz", "readyz", OperationHandlers.readyz, needs: nil),
    Route(
      "GET", "/metrics", "metrics", async: OperationHandlers.metrics, .servesWhileStopping,
      needs: .metrics),
    Route(
      "GET", "/v1/backup", "takeBackup", BackupHandler.take, [.isBulk, .isAudited], needs: .admin),
    Route(
      "GET", "/v1/erasure-list", "exportErasureList", async: ErasureListHandlers.export,
      [.isBulk, .isAudited], needs: .admin),
    Route(
      "POST", "/v1/erasure-list", "applyErasureList", async: ErasureListHandlers.apply,
      needs: .admin),
    Route("GET", "/openapi.yaml", "openapi", OperationHandlers.openapi, needs: nil),
    Route("GET", "/docs", "docs", ConsolePage.docs, needs: nil),
    Route(
      "GET", "/millrace.js", "getJavaScriptClient", ConsolePage.client, .isStaticFile, needs: nil),
    Route("GET", "/", "home", ConsolePage.home, needs: nil),
    Route("GET", "/console", "console", ConsolePage.home, needs: nil),
    Route("GET", "/console/{page}", "consolePage", ConsolePage.page, needs: nil),
    Route("GET", "/console/{page}/{name}", "consoleDetailPage", ConsolePage.page, needs: nil),
    Route(
      "GET", "/console/assets/{folder}/{file}", "consoleAsset", ConsolePage.asset, .isStaticFile,
      needs: nil),
  ]
}
