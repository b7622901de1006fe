// Creates, changes and deletes streams.
import Wire

extension Engine {
  package enum EnsureOutcome: Sendable {
    case created(Stream)
    case exists(Stream)
  }

  /// Creates the stream, or checks that the existing one matches the fields that are set.
  /// - Parameter createOnly: Whether an existing stream fails with `.alreadyExists` instead of being compared.
  package func ensureStream(
    _ name: String, _ fields: StreamFields, createOnly: Bool, on executor: any Executor,
    reply: @escaping @Sendable (Result<EnsureOutcome, CatalogError>) -> Void
  ) {
    ensureStream(name, fields, content: [], createOnly: createOnly, on: executor, reply: reply)
  }

  /// Like the public `ensureStream`. A stream that this call creates has one shard, which contains exactly `content`.
  /// An existing stream is only compared with `fields`.
  /// - Parameter content: Only the last frame may close the stream.
  /// - Parameter timestamps: The timestamps of the first frames. The others get the current time.
  package func ensureStream(
    _ name: String, _ fields: StreamFields, content: [FrameDraft], timestamps: [Timestamp] = [],
    createOnly: Bool,
    on executor: any Executor, reply: @escaping CatalogReply<EnsureOutcome>
  ) {
    if let expired = stream(named: name), hasExpired(expired) {
      return ExpirySweeper(self).delete(expired, on: executor) { [self] error in
        if let error { return reply(.failure(error)) }
        ensureStream(
          name, fields, content: content, timestamps: timestamps, createOnly: createOnly,
          on: executor, reply: reply)
      }
    }
    let initial =
      content.isEmpty ? nil : InitialContent(content, timestamps, engine: self, on: executor)
    let change = ResourceChange(.stream, name, self, on: executor)
    change.ensure(
      in: catalog.streams, createOnly: createOnly,
      reply: { reply($0.map { $0.convert(EnsureOutcome.created, EnsureOutcome.exists) }) },
      differences: {
        var different = FieldDifferences()
        different.compare(fields.isTable, with: $0.table != nil, "table")
        return fields.differences(from: $0.spec) + different.names
      },
      draft: { reply throws(CatalogError) in
        try fields.spec.checkTierWithinRetention()
        try change.draftStream(fields.spec) { drafted in
          guard case .success(let document) = drafted else { return reply(drafted) }
          guard let initial else {
            return change.declareTable(fields, in: document, of: nil, reply: reply)
          }
          initial.write(for: document, reply: reply)
        }
      },
      completed: { [catalog, meters = services.meters] result in
        initial?.finish(result)
        guard case .success(.created(let stream)) = result else { return }
        if let fork = stream.spec.lifecycle.fork,
          let source = catalog.stream(named: fork.source, incarnation: fork.sourceIncarnation)
        {
          stream.starts = source.starts.inherited(before: fork.offset)
        }
        meters.streamsCreated.wrappingAdd(1, ordering: .relaxed)
      })
  }

  /// Applies `fields` as a merge patch. Fails if `ifRevision` is set and is not the current revision.
  package func changeStream(
    _ name: String, _ fields: StreamFields, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Stream, CatalogError>) -> Void
  ) {
    let change = ResourceChange(.stream, name, self, on: executor)
    change.update(in: catalog.streams, ifRevision: ifRevision, reply: reply) {
      [time = catalog.time] stream, reply throws(CatalogError) in
      var document = stream.document
      if case .set(let count) = fields.shardCount, count != stream.spec.shardCount {
        throw .fixed(field: "shards")
      }
      fields.patch(&document.spec)
      // A stream with an earlier conflict accepts other changes.
      if document.spec.retention.age != stream.spec.retention.age
        || document.spec.tier != stream.spec.tier
      {
        try document.spec.checkTierWithinRetention()
      }
      let (old, new) = (stream.spec.lifecycle, document.spec.lifecycle)
      guard new.contentType == old.contentType else { throw .fixed(field: "content_type") }
      guard new.expiry == nil || name != ResourceName.auditStream else {
        let field = new.idleTTL == nil ? "expires_at" : "idle_ttl"
        throw .invalid(field: field, reason: "the audit stream cannot expire.")
      }
      guard new.closeAfter == nil || stream.view == nil && !ResourceName.isSystemStream(name) else {
        throw .invalid(
          field: "close_after", reason: "a system stream or the stream of a view cannot be closed.")
      }
      if new.expiry != old.expiry { document.usedAt = new.expiry == nil ? nil : time.now }
      change.declareTable(fields, in: document, of: stream, reply: reply)
    }
  }

  /// Sets `used_at`, unless the stream has been deleted or has lost its idle TTL. No client waits for this change, so
  /// the other nodes are not notified.
  func storeUse(of stream: Stream, at time: Timestamp, on executor: any Executor) {
    catalog.streams.modify(stream.name, on: executor) { current, decide in
      // Another write may have renewed it in the meantime.
      guard let current, current.incarnation == stream.incarnation, current.usedAt == stream.usedAt,
        current.spec.lifecycle.idleTTL != nil
      else { return decide(.success(.keep)) }
      var document = current.document
      document.usedAt = time
      decide(.success(document == current.document ? .keep : .put(document)))
    } reply: { _ in
    }
  }

  /// Deletes the stream and ends its followers. The disk space is freed asynchronously.
  /// - Parameter force: Whether to delete a stream that is in use instead of failing with `.inUse`. Its subscriptions
  ///   never deliver again, even if the name is reused.
  package func deleteStream(
    _ name: String, ifRevision: Revision?, force: Bool, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    ResourceChange(.stream, name, self, on: executor)
      .deleteStream(ifRevision: ifRevision, force: force, reply: reply)
  }
}

/// A view is stored in the entry of its stream, so these functions also serve views.
extension ResourceChange {
  func draftStream(_ spec: StreamSpec, reply: @escaping Reply<StoredStream>) throws(CatalogError) {
    try checkLimits(for: spec)
    // A fork accepts the offsets of its source, which depend on the source's restores.
    let source = spec.lifecycle.fork.flatMap {
      catalog.stream(named: $0.source, incarnation: $0.sourceIncarnation)
    }
    allocateShards(spec.shardCount, reply: reply) { [name] ids, now in
      var document = StoredStream(name: name, spec: spec, createdAt: now, shards: ids)
      if let source { document.restores = source.restores }
      return document
    }
  }

  private func checkLimits(for spec: StreamSpec) throws(CatalogError) {
    let limits = catalog.limits
    if spec.shardCount > limits.shardsPerStreamMax {
      throw .limit("A stream can have at most \(limits.shardsPerStreamMax) shards.")
    }
    if ResourceName.isSystemStream(name) { return }
    try checkLimit(
      catalog.streams.count, of: .stream, below: limits.streamsMax, flag: "streams-max")
    let shardCount = catalog.ledger.shardCount + spec.shardCount
    guard catalog.streams.isShared else {
      guard shardCount > limits.shardsMax else { return }
      throw .limit(
        "The stream would exceed this node's limit of \(limits.shardsMax) shards. Use fewer "
          + "shards or raise --shards-max.")
    }
    var dedicatedCount = shardCount
    if engine.usesPools, let shards = engine.services.cluster?.shards {
      dedicatedCount = spec.shardCount == 1 ? 0 : shards.counts.partitioned + spec.shardCount
    }
    let isShort = !spec.lifecycle.isEmpty && dedicatedCount > limits.shortStreamShardsMax
    guard isShort || shardCount > limits.shardsMax else { return }
    let (limit, flag) =
      isShort
      ? (limits.shortStreamShardsMax, "short-stream-shards-max") : (limits.shardsMax, "shards-max")
    throw .limit(
      "The stream would exceed the cluster's limit of \(limit) shards"
        + (isShort || !engine.usesPools ? ", each of which is a NATS stream" : "")
        + ". Delete streams, let them expire sooner, or raise --\(flag) on every node.")
  }

  /// Only a request to delete a view deletes a view's stream.
  func deleteStream(ifRevision: Revision?, force: Bool, reply: @escaping Reply<Void>) {
    precondition(kind == .stream || kind == .view, "a \(kind) has no stream of its own")
    let cleanUp: Reply<Void> = onSuccess(else: reply) { [self] _ in
      SubscriptionCleanup(engine).run(for: name, on: executor) { reply(.success(())) }
    }
    let proceed: Reply<Void> = prepare(reply: reply) { [self] _ in
      delete(
        from: catalog.streams, ifRevision: ifRevision, reply: cleanUp,
        allow: { [self] stream throws(CatalogError) in
          if kind == .view, stream.view == nil { throw .notFound }
          if kind == .stream, stream.view != nil {
            throw .nameInUse(
              "The stream \"\(name)\" holds the changes of a view. Delete the view instead."
            )
          }
          if !force { try checkUnused(stream) }
        },
        deleted: { [self] in if force { engine.endSubscriptions(of: name) } })
    }
    // Another node may have just created a resource that uses this stream.
    if force { proceed(.success(())) } else { catchUp(reply: proceed) }
  }

  /// - Throws: `.inUse` if a resource uses the stream or has claimed it.
  private func checkUnused(_ stream: Stream) throws(CatalogError) {
    var users: [ResourceKind: [String]] = [:]
    for kind in ResourceKind.protectingStreams {
      let stored = catalog.users(of: stream, kind).filter { user in
        guard let spec = (user as? Subscription)?.spec else { return true }
        return !spec.isDeletedWithStream || spec.streamIncarnation != stream.incarnation
      }.map(\.name)
      let claiming = Set(catalog.ledger.claims(on: stream.name, kind)).subtracting(stored)
      users[kind] = stored + claiming.sorted()
    }
    guard users.values.contains(where: { !$0.isEmpty }) else { return }
    throw .inUse(
      subscriptions: StreamUsers(users[.subscription] ?? []),
      connectors: StreamUsers(users[.connector] ?? []))
  }
}
