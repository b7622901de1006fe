// Recognizes SQLite's keywords.
import CSQLite
import Wire

extension SQLToken {
  var isKeyword: Bool { kind == .word && text.isSQLKeyword }
}

extension String {
  var isSQLKeyword: Bool { sqlite3_keyword_check(self, Int32(utf8.count)) != 0 }
}
