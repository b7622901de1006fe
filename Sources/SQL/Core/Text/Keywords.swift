// Recognizes SQLite's keywords.
import CSQLite
import Wire

extension SQLToken {
  var isKeyword: Bool { kind == .word && text.isSQLKeyword }
}

extension String {
  var isSQLKeyword: Bool { sqlite3_keyword_check(self, Int32(utf8.count)) != 0 }
}

extension Set<String> {
  /// Splits a list at its spaces.
  init(words: String) { self.init(words.split(separator: " ").map(String.init)) }
}
