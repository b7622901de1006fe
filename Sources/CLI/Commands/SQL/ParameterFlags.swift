// The flag `--param`, which gives values to the parameters of a statement or a filter.
import ArgumentParser
import Wire

struct ParameterFlags: ParsableArguments {
  @Option(
    name: .customLong("param"),
    help: ArgumentHelp(
      "Bind :NAME. A value that is valid JSON keeps its type; any other value is text. Repeatable.",
      valueName: "NAME=VALUE"))
  var parameters: [String] = []

  /// Returns the parameters as the text of a JSON object, which keeps their numbers exact.
  func object() throws(CommandError) -> String? {
    var members: [String] = []
    for parameter in parameters {
      guard let equals = parameter.firstIndex(of: "="), equals != parameter.startIndex else {
        throw CommandError(
          "--param \(parameter): expected NAME=VALUE", hint: "For example: --param user=ada",
          code: ExitCodes.usage)
      }
      let value = String(parameter[equals...].dropFirst())
      let isJSON = Array(value.utf8).withUnsafeBytes { (try? JSONScanner.value($0)) != nil }
      members.append(
        JSONValue.string(String(parameter[..<equals])).text() + ":"
          + (isJSON ? value : JSONValue.string(value).text()))
    }
    return members.isEmpty ? nil : "{\(members.joined(separator: ","))}"
  }
}
