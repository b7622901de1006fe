// An alias for the Engine's `Attachment`, whose name conflicts with a type in Swift Testing.
import Engine

typealias SubscriptionAttachment = Attachment
