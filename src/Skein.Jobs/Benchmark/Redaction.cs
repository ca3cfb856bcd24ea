using System.Text.RegularExpressions;

namespace Skein.Jobs.Benchmark;

/// <summary>Removes paths, IPv4 addresses and the names of the host and the user from a message that is meant to be published.</summary>
internal static partial class Redaction
{
    public static string Apply(string message) => Apply(message, Environment.MachineName, Environment.UserName);

    public static string Apply(string message, string host, string user)
    {
        // First, because a name with spaces would end its path early.
        message = ReplaceWord(message, host, @"(\.[\w-]+)*", "<host>");
        message = ReplaceWord(message, user, "", "<user>");
        message = AbsolutePath().Replace(message, static path => PublicSite().IsMatch(path.Value) ? path.Value : "<path>");
        return Address().Replace(message, "<address>");
    }

    private static string ReplaceWord(string message, string word, string suffix, string replacement) => word.Length == 0
        ? message
        : Regex.Replace(message, $@"(?<![\w<]){Regex.Escape(word)}{suffix}(?!\w)", replacement, RegexOptions.IgnoreCase);

    // A path continues after a space if the next word has a separator too.
    [GeneratedRegex("""(?<!\w)([A-Za-z]:[\\/]|\\\\|/)[^\s'"]+( [^\s'"\\/]+[\\/][^\s'"]*)*(?<![.,:;)])""")]
    private static partial Regex AbsolutePath();

    // Remedies name these. Any other URL may be that of a private package feed.
    [GeneratedRegex(@"^//(download\.pytorch\.org|learn\.microsoft\.com)/\S*$")]
    private static partial Regex PublicSite();

    [GeneratedRegex(@"\b\d{1,3}(\.\d{1,3}){3}\b")]
    private static partial Regex Address();
}
