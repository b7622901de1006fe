// Chains operations that reply through callbacks.

extension Result {
  @inlinable
  package var failure: Failure? { if case .failure(let error) = self { error } else { nil } }
}

/// Returns a callback that passes a value to `next`, and passes a failure or an error that `next` throws to `reply`.
package func onSuccess<Value, Final, Failure: Error>(
  else reply: @escaping @Sendable (Result<Final, Failure>) -> Void,
  _ next: @escaping @Sendable (Value) throws(Failure) -> Void
) -> @Sendable (Result<Value, Failure>) -> Void {
  { result in
    do throws(Failure) { try next(result.get()) } catch { reply(.failure(error)) }
  }
}

/// Accepts a `next` that does not throw, which Swift would not convert to one that throws a generic error.
package func onSuccess<Value, Final, Failure: Error>(
  else reply: @escaping @Sendable (Result<Final, Failure>) -> Void,
  _ next: @escaping @Sendable (Value) -> Void
) -> @Sendable (Result<Value, Failure>) -> Void {
  { result in
    do throws(Failure) { next(try result.get()) } catch { reply(.failure(error)) }
  }
}

/// Like `onSuccess`, for closures that stay on one executor. Swift cannot make one function generic over `@Sendable`.
@inlinable
package func onLocalSuccess<Value, Final, Failure: Error>(
  else reply: @escaping (Result<Final, Failure>) -> Void, _ next: @escaping (Value) -> Void
) -> (Result<Value, Failure>) -> Void {
  { result in
    switch result {
    case .success(let value): next(value)
    case .failure(let error): reply(.failure(error))
    }
  }
}

extension Executor {
  /// Wraps `body`, which uses this executor's state, so that any thread can call it. A call on this executor runs
  /// immediately, and any other call is queued.
  @inlinable
  package func confine<Value: Sendable>(_ body: @escaping (Value) -> Void)
    -> @Sendable (Value) -> Void
  {
    let body = Confined(body, to: self)
    return { value in
      // `run` would allocate a closure in both cases.
      if body.executor.isCurrent { return body.value(value) }
      body.executor.execute { body.value(value) }
    }
  }

  /// Returns a callback that passes a value to `next` or a failure to `reply`, on this executor.
  @inlinable
  package func confine<Value: Sendable, Final, Failure: Error>(
    else reply: @escaping (Result<Final, Failure>) -> Void, _ next: @escaping (Value) -> Void
  ) -> @Sendable (Result<Value, Failure>) -> Void {
    confine(onLocalSuccess(else: reply, next))
  }

  /// Calls `callback` after the current job.
  package func deliver<Value: Sendable>(_ value: Value, to callback: @escaping (Value) -> Void) {
    let reply = confine(callback)
    execute { reply(value) }
  }
}
