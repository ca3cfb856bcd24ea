using System.Text.RegularExpressions;
using Skein.Core.Files;

namespace Skein.Hosting.Clusters;

/// <summary>A machine that <c>ssh</c> can log in to without a prompt. Immutable.</summary>
/// <param name="Destination"><c>[USER@]HOST[:PORT]</c>, where the host may be an alias from the user's ssh configuration.</param>
public sealed partial record SshHost(string Destination)
{
    private const int MaxFileBytes = 1 << 20;

    /// <summary>
    /// The name or address at which the other hosts reach this one, which its launcher advertises. Default: for the first host, the address
    /// at which it accepted the login; for the others, that of the interface which leads there.
    /// </summary>
    public string? Address { get; init; }

    /// <summary>
    /// Reads a UTF-8 hosts file of up to 1 MiB. Each line is <c>[USER@]HOST[:PORT] [address=ADDRESS]</c>, and <c>#</c> starts a comment.
    /// </summary>
    /// <exception cref="ClusterException">The file cannot be read, has an invalid line or lists no host.</exception>
    public static IReadOnlyList<SshHost> ReadFile(string path)
    {
        List<SshHost> hosts = [];
        string[] lines = ReadText(LocalPath.Checked(path)).ReplaceLineEndings("\n").Split('\n');
        for (int number = 1; number <= lines.Length; number++)
        {
            string line = lines[number - 1].Split('#')[0];
            if (line.Split((char[]?)null, StringSplitOptions.RemoveEmptyEntries) is not [var destination, .. var rest]) continue;
            string? address = rest is [var field] && field.StartsWith("address=", StringComparison.Ordinal) ? field[8..] : null;
            var host = new SshHost(destination) { Address = address };
            string shown = string.Concat(line.Trim().Take(80).Select(static letter => char.IsControl(letter) ? '?' : letter));
            ClusterJob.Require(
                host.IsValid && (rest is [] || address is not null),
                $"{path}, line {number}: '{shown}' is not a host; expected one [USER@]HOST[:PORT] [address=ADDRESS] per line"
                + (line.Contains("slots=", StringComparison.Ordinal) ? ", and set the workers per host with -n" : ""));
            hosts.Add(host);
        }

        ClusterJob.Require(hosts.Count > 0, $"{path} lists no host: write one [USER@]HOST[:PORT] per line");
        return hosts;
    }

    internal bool IsValid => DestinationPattern().Match(Destination) is { Success: true } match
        && (!match.Groups["port"].Success || int.Parse(match.Groups["port"].Value, CultureInfo.InvariantCulture) is > 0 and <= 65535)
        && (Address is null || Uri.CheckHostName(Address) is not UriHostNameType.Unknown);

    /// <summary>Returns this host's place as a node of a job, quoted for Bash.</summary>
    internal NodePlace Place(int node, string rendezvous) => new($"{node}", Bash.Quote(rendezvous)) { AdvertisedHost = Address };

    /// <summary>Returns the arguments of <c>ssh</c> that name this host.</summary>
    internal string[] ToArguments()
    {
        GroupCollection parts = DestinationPattern().Match(Destination).Groups;
        string[] port = parts["port"].Success ? ["-p", parts["port"].Value] : [];
        return [.. port, "--", parts["user"].Value + parts["host"].Value];
    }

    private static string ReadText(string path)
    {
        try
        {
            ClusterJob.Require(!Directory.Exists(path), $"the hosts file {path} is a directory");
            return BoundedFile.ReadText(path, MaxFileBytes);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or InvalidDataException)
        {
            throw ClusterException.BadRequest($"cannot read the hosts file {path}: {error.Message}", error);
        }
    }

    // Neither a user nor a host may start with a dash, or hold characters that a ProxyCommand's shell would interpret.
    [GeneratedRegex(
        @"^(?<user>[A-Za-z0-9_][A-Za-z0-9_.@-]{0,127}@)?((?<host>[0-9A-Fa-f]*:[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*)"
        + @"|((?<host>[A-Za-z0-9_][A-Za-z0-9_.-]{0,252})|\[(?<host>[0-9A-Fa-f:.]+)\])(:(?<port>[0-9]{1,5}))?)\z",
        RegexOptions.ExplicitCapture)]
    private static partial Regex DestinationPattern();
}
