// Implements the administrative operations on connectors and connector types.
import Engine
import NIOCore
import Wire

/// The reason why an operation on a connector failed.
package enum ConnectorError: Error, Sendable, Equatable {
  case catalog(CatalogError)
  /// The operator has not registered this type.
  case unknownType(String)
  /// The program did not return its specification, so its secret fields are unknown.
  case program(ConnectorFailure)
  /// The limit on concurrent check and discover commands has been reached.
  case busy
  /// A secret is "****", but there is no existing secret to keep.
  case secretMissing(pointer: String)
}

extension Connectors {
  package typealias Reply<Value> = @Sendable (Result<Value, ConnectorError>) -> Void

  /// A connector as it is shown to clients.
  package struct Shown: Sendable {
    package var connector: Connector
    package var settings: ConnectorSettings
    /// The configuration with masked secrets, or null if the type's specification is unavailable.
    package var config: JSONValue
    package var isNew = false
  }

  // MARK: Types

  package func specification(
    ofType name: String, at runExecutor: RunExecutor, reply: @escaping Reply<Specification>
  ) {
    guard let type = types[name] else { return reply(.failure(.unknownType(name))) }
    services.programs.specification(of: type, at: runExecutor) {
      reply($0.mapError { .program($0) })
    }
  }

  /// Runs the program's `check` command. Replies with the message of its success, or with its error.
  package func check(
    type name: String, _ config: JSONValue, at runExecutor: RunExecutor,
    reply: @escaping Reply<Result<String?, ConnectorFailure>>
  ) {
    ask(type: name, config, at: runExecutor, reply: reply) {
      [services] type, config, context, reply in
      services.programs.findStatus(type, .check(config: config), as: context, at: runExecutor) {
        reply(.success($0))
      }
    }
  }

  /// Runs the source's `discover` command and replies with its catalog.
  package func discover(
    type name: String, _ config: JSONValue, at runExecutor: RunExecutor,
    reply: @escaping Reply<JSONValue>
  ) {
    ask(type: name, config, at: runExecutor, reply: reply) {
      [services] type, config, context, reply in
      services.programs.discover(type, config, as: context, at: runExecutor) {
        reply($0.mapError { .program($0) })
      }
    }
  }

  /// Replies with `config`, in which each masked secret is replaced by the one that `connector` has stored.
  /// `connector` must have the type `name`, so that its secrets never reach another program.
  package func unmask(
    _ config: JSONValue, ofType name: String, from connector: Connector,
    at runExecutor: RunExecutor, reply: @escaping Reply<JSONValue>
  ) {
    guard let settings = ConnectorSettings(connector.spec.settings) else {
      return reply(.failure(.catalog(.unreadableSettings)))
    }
    guard settings.type == name else {
      let reason = "the connector \(connector.name) has the type \(settings.type), not \(name)."
      return reply(.failure(.catalog(.invalid(field: "connector", reason: reason))))
    }
    let stored: JSONValue
    do throws(CatalogError) {
      stored = try services.vault.config(of: connector, settings)
    } catch {
      return reply(.failure(.catalog(error)))
    }
    specification(ofType: name, at: runExecutor) { result in
      reply(
        result.flatMap { specification in
          do throws(Specification.MissingSecret) {
            return .success(try specification.unmasked(config, keeping: stored))
          } catch {
            return .failure(.secretMissing(pointer: "/config\(error.pointer)"))
          }
        })
    }
  }

  /// The limit on concurrent commands for clients, because each program can use hundreds of megabytes.
  private static let commandsMax = 8

  private func ask<Value>(
    type name: String, _ config: JSONValue, at runExecutor: RunExecutor,
    reply: @escaping Reply<Value>,
    _ body:
      @escaping @Sendable (ConnectorType, JSONValue, CommandContext, @escaping Reply<Value>) -> Void
  ) {
    guard commandsRunning.add(1, ordering: .relaxed).newValue <= Self.commandsMax else {
      commandsRunning.subtract(1, ordering: .relaxed)
      return reply(.failure(.busy))
    }
    let deliver: Reply<Value> = { [self] result in
      commandsRunning.subtract(1, ordering: .relaxed)
      reply(result)
    }
    specification(ofType: name, at: runExecutor) { [types, renewals = services.renewals] result in
      switch result {
      case .failure(let error): deliver(.failure(error))
      case .success(let specification):
        guard let type = types[name] else { return deliver(.failure(.unknownType(name))) }
        let newest = renewals.newest(of: config, type: name)
        let secrets = specification.secrets(in: newest)
        let context = CommandContext(
          redactor: SecretRedactor(secrets: secrets),
          renewed: { update in
            let renewed = renewals.newest(of: config, type: name).updated(with: update)
            renewals.keep(renewed, for: config, type: name)
            return SecretRedactor(secrets: secrets + specification.secrets(in: renewed))
          })
        body(type, newest, context, deliver)
      }
    }
  }

  // MARK: Connectors

  /// Creates the connector, or verifies that the existing one matches the fields that are present.
  package func ensure(
    _ name: String, _ fields: ConnectorFields, createOnly: Bool, at runExecutor: RunExecutor,
    reply: @escaping Reply<Shown>
  ) {
    let known = services.engine.connector(named: name).flatMap {
      ConnectorSettings($0.spec.settings)?.type
    }
    guard let typeName = fields.type.value ?? known else {
      return reply(.failure(.catalog(.missing(field: "type"))))
    }
    specification(ofType: typeName, at: runExecutor) { [self] result in
      switch result {
      case .failure(let error): reply(.failure(error))
      case .success(let specification):
        ensure(name, fields, typeName, specification, createOnly, at: runExecutor, reply: reply)
      }
    }
  }

  private func ensure(
    _ name: String, _ fields: ConnectorFields, _ typeName: String,
    _ specification: Specification, _ createOnly: Bool, at runExecutor: RunExecutor,
    reply: @escaping Reply<Shown>
  ) {
    let wanted = fields.configDocument
    let config: JSONValue
    do throws(Specification.MissingSecret) {
      config = services.renewals.newest(
        of: try specification.unmasked(wanted, keeping: nil), type: typeName)
    } catch {
      // A masked secret can be compared with an existing connector, but cannot create a new one.
      guard services.engine.connector(named: name) != nil else {
        return reply(.failure(.secretMissing(pointer: "/config\(error.pointer)")))
      }
      config = wanted
    }
    let vault = services.vault
    let kind = types[typeName]?.kind ?? .source
    services.engine.ensureConnector(
      name, createOnly: createOnly,
      differences: { connector throws(CatalogError) in
        guard let settings = ConnectorSettings(connector.spec.settings) else { return [] }
        var different = fields.differences(from: settings)
        if case .set = fields.config {
          let old = try vault.config(of: connector, settings)
          if (try? specification.unmasked(wanted, keeping: old)) != old, config != old {
            different.append("config")
          }
        }
        return different
      },
      draft: { [engine = services.engine] () throws(CatalogError) in
        let settings = ConnectorSettings(
          type: typeName, sealedConfig: vault.seal(config, for: name),
          work: try fields.work(of: kind), schedule: fields.schedule.value ?? .continuous)
        try settings.checkScheduleWithinRetention(engine)
        try settings.checkMode(specification)
        var draft = ConnectorDraft(streams: settings.streamsUsed, settings: settings.document)
        draft.createdBy = fields.createdBy
        return draft
      }, on: runExecutor.executor
    ) { [self] result in
      switch result {
      case .failure(let error): reply(.failure(.catalog(error)))
      case .success(.created(let connector)):
        reply(shown(connector, specification).map { $0.new })
      case .success(.exists(let connector)): reply(shown(connector, specification))
      }
    }
  }

  /// Applies a merge patch. The connector restarts if the change affects its run.
  package func change(
    _ connector: Connector, _ fields: ConnectorFields, ifRevision: Revision?,
    at runExecutor: RunExecutor,
    reply: @escaping Reply<Shown>
  ) {
    guard let settings = ConnectorSettings(connector.spec.settings) else {
      return reply(.failure(.catalog(.unreadableSettings)))
    }
    if let type = fields.type.value, type != settings.type {
      return reply(.failure(.catalog(.fixed(field: "type"))))
    }
    specification(ofType: settings.type, at: runExecutor) { [self] result in
      switch result {
      case .failure(let error): reply(.failure(error))
      case .success(let specification):
        let (vault, renewals) = (services.vault, services.renewals)
        let client = fields.config.value == nil ? nil : fields.createdBy
        edit(connector, ifRevision: ifRevision, by: client, at: runExecutor, reply: reply) {
          [engine = services.engine] settings throws(CatalogError) in
          let before = settings
          settings.work = try fields.patched(settings.work)
          if fields.mode.value != nil { try settings.checkMode(specification) }
          if case .set(let schedule) = fields.schedule { settings.schedule = schedule }
          if settings.schedule != before.schedule {
            try settings.checkScheduleWithinRetention(engine)
          }
          if case .set(let patch) = fields.config {
            let old = try vault.config(of: connector, settings)
            guard let new = try? specification.unmasked(old.merging(patch), keeping: old) else {
              throw .invalid(
                field: "config",
                reason: "a secret is set to ****, but there is no existing secret to keep.")
            }
            if new != old {
              settings.sealedConfig = vault.seal(
                renewals.newest(of: new, type: settings.type), for: connector.name)
            }
          }
          // A continuous sink is started differently from a scheduled one.
          let changesContinuity =
            (settings.schedule == .continuous) != (before.schedule == .continuous)
          if settings.work != before.work || settings.sealedConfig != before.sealedConfig
            || changesContinuity
          {
            settings.restarts += 1
          }
        }
      }
    }
  }

  package enum Command: Sendable {
    case pause, resume
    /// Starts a new run now, regardless of the schedule or the last failure.
    case restart
    /// Restarts from the beginning and discards all checkpoints.
    case reset
  }

  package func command(
    _ command: Command, _ connector: Connector, by client: String? = nil,
    at runExecutor: RunExecutor,
    reply: @escaping Reply<Shown>
  ) {
    let resumer = command == .resume && connector.spec.isPaused ? client : nil
    edit(connector, ifRevision: nil, by: resumer, at: runExecutor, reply: reply) {
      settings throws(CatalogError) in
      switch command {
      case .resume where settings.lostGeneration == settings.generation:
        throw .invalid(
          field: "checkpoint",
          reason: "The connector's checkpoint was lost in a restore from the bucket. Use :reset to "
            + "accept that it starts over and can repeat records, and then :resume.")
      case .pause: settings.isPaused = true
      case .resume: settings.isPaused = false
      case .restart: settings.restarts += 1
      case .reset:
        settings.restarts += 1
        settings.generation += 1
        settings.replacesRows = false
      }
    }
  }

  /// Resets a sink, which then replaces the rows of its table.
  package func replaceRows(
    of connector: Connector, at runExecutor: RunExecutor, reply: @escaping Reply<Shown>
  ) {
    let type = ConnectorSettings(connector.spec.settings)?.type ?? ""
    specification(ofType: type, at: runExecutor) { [self] result in
      let cannotOverwrite = (try? result.get())?.rejection(of: .overwrite) != nil
      edit(connector, ifRevision: nil, at: runExecutor, reply: reply) {
        settings throws(CatalogError) in
        if cannotOverwrite, case .sink(let plan) = settings.work, plan.mode == .appendDedup {
          throw .invalid(
            field: "replace",
            reason: "the type \(type) cannot overwrite its table. Empty the table yourself, reset "
              + "the connector without replace, and dismiss its problem.")
        }
        settings.restarts += 1
        settings.generation += 1
        settings.replacesRows = true
      }
    }
  }

  /// Accepts the differences that the copy has so far.
  package func dismiss(
    _ connector: Connector, at runExecutor: RunExecutor, reply: @escaping Reply<Shown>
  ) {
    edit(connector, ifRevision: nil, at: runExecutor, reply: reply) { [now = services.clock.now] in
      $0.dismissedAt = now
    }
  }

  private func edit(
    _ connector: Connector, ifRevision: Revision?, by client: String? = nil,
    at runExecutor: RunExecutor,
    reply: @escaping Reply<Shown>,
    _ rule: @escaping @Sendable (inout ConnectorSettings) throws(CatalogError) -> Void
  ) {
    services.edit(connector, ifRevision: ifRevision, by: client, at: runExecutor, rule) {
      [self] result in
      switch result {
      case .failure(let error): reply(.failure(.catalog(error)))
      case .success(let changed): show(changed, at: runExecutor, reply: reply)
      }
    }
  }

  /// Replies with a source's states or a sink's offsets as JSON, or with nil if there is no checkpoint yet.
  package func checkpoint(
    of connector: Connector, on executor: any Executor, reply: @escaping Reply<ByteBuffer?>
  ) {
    withRunner(of: connector) { runner in
      guard let runner else {
        return executor.run { reply(.failure(.catalog(.notFound))) }
      }
      runner.findCheckpoint { result in
        let deliver = result.mapError {
          ConnectorError.catalog(.failed("the checkpoint cannot be read: \($0)", applied: .no))
        }
        executor.run { reply(deliver) }
      }
    }
  }

  /// Replies with the connector and its masked configuration.
  package func show(
    _ connector: Connector, at runExecutor: RunExecutor, reply: @escaping Reply<Shown>
  ) {
    guard let settings = ConnectorSettings(connector.spec.settings) else {
      return reply(.failure(.catalog(.unreadableSettings)))
    }
    specification(ofType: settings.type, at: runExecutor) { [self] result in
      switch result {
      case .success(let specification): reply(shown(connector, specification))
      // Without the specification the secrets cannot be identified, so hide the entire configuration.
      case .failure: reply(.success(Shown(connector: connector, settings: settings, config: .null)))
      }
    }
  }

  private func shown(
    _ connector: Connector, _ specification: Specification
  ) -> Result<Shown, ConnectorError> {
    guard let settings = ConnectorSettings(connector.spec.settings) else {
      return .failure(.catalog(.unreadableSettings))
    }
    do throws(CatalogError) {
      let config = try services.vault.config(of: connector, settings)
      return .success(
        Shown(connector: connector, settings: settings, config: specification.masked(config)))
    } catch {
      return .failure(.catalog(error))
    }
  }
}

extension Connectors.Shown {
  fileprivate var new: Self {
    var shown = self
    shown.isNew = true
    return shown
  }
}

extension ConnectorSettings {
  fileprivate func checkScheduleWithinRetention(_ engine: Engine) throws(CatalogError) {
    guard case .sink(let plan) = work else { return }
    try engine.stream(named: plan.stream)?.checkKeepsRecords(for: longestWait, field: "schedule")
  }

  fileprivate func checkMode(_ specification: Specification) throws(CatalogError) {
    guard case .sink(let plan) = work, let reason = specification.rejection(of: plan.mode) else {
      return
    }
    throw .invalid(field: "mode", reason: "the type \(type) \(reason)")
  }

  /// How long a record can wait for a scheduled destination. One that overwrites its table needs no earlier records.
  package var longestWait: Duration? {
    guard case .sink(let plan) = work, plan.mode != .overwrite else { return nil }
    return schedule.longestPause
  }
}
