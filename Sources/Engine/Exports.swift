// Re-exports the modules whose public names belong to the Engine's interface.
@_exported import Storage
