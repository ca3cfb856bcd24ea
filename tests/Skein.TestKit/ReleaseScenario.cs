using System.Formats.Tar;
using System.IO.Compression;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;

namespace Skein.TestKit;

/// <summary>Files that a release wrote, unpacked into a temporary folder, with that release's answers about them.</summary>
/// <remarks>The README in tests/compatibility describes the scenarios.</remarks>
public sealed partial class ReleaseScenario : IDisposable
{
    /// <summary>Unpacks a scenario.</summary>
    /// <param name="name">The release and the scenario, as in <c>a12f0976/ddp</c>.</param>
    public ReleaseScenario(string name)
    {
        using var archive = new GZipStream(File.OpenRead(Path.Combine(Root, $"{name}.tar.gz")), CompressionMode.Decompress);
        TarFile.ExtractToDirectory(archive, Folder, overwriteFiles: false);
        Commands = Array.ConvertAll(Transcript(Path.Combine(Root, $"{name}.jsonl")), command => ReleaseChanges.Apply(name, command));
        // Job specifications and journals name their data by its absolute path.
        string[] journals = Directory.GetFiles(Folder, "study.jsonl", SearchOption.AllDirectories);
        string[] jobs = Directory.GetFiles(Folder, "job.json", SearchOption.AllDirectories);
        foreach (string path in Directory.GetFiles(Folder, "*.json").Concat(journals).Concat(jobs))
        {
            string moved = JsonEncodedText.Encode(Folder + Path.DirectorySeparatorChar).Value;
            File.WriteAllText(path, FrozenFolder().Replace(File.ReadAllText(path), _ => moved));
        }
    }

    /// <summary>The folder that has one subfolder per release.</summary>
    public static string Root { get; } = Repository.PathOf("tests/compatibility");

    /// <summary>The unpacked files, and the working directory of the commands.</summary>
    public string Folder { get; } = Directory.CreateTempSubdirectory("skein-release-").FullName;

    /// <summary>The commands that the release ran on the files, in order.</summary>
    public IReadOnlyList<RecordedCommand> Commands { get; }

    /// <summary>Returns the names of all releases' scenarios that have a command for this <see cref="RecordedCommand.Host"/>.</summary>
    public static IEnumerable<string> With(string host) => With(command => command.Host == host);

    /// <summary>Returns the names of all releases' scenarios that have such a command.</summary>
    public static IEnumerable<string> With(Func<RecordedCommand, bool> isWanted) => Directory.GetDirectories(Root)
        .SelectMany(static release => Directory.GetFiles(release, "*.jsonl"))
        .Where(path => Transcript(path).Any(isWanted))
        .Select(static path => Path.ChangeExtension(Path.GetRelativePath(Root, path), null).Replace('\\', '/'))
        .Order(StringComparer.Ordinal);

    /// <summary>Returns the commands for one <see cref="RecordedCommand.Host"/>.</summary>
    public IEnumerable<RecordedCommand> For(string host) => Commands.Where(command => command.Host == host);

    /// <summary>Lists how the status files that the commands have left differ from the release's.</summary>
    public IEnumerable<string> CompareStatus() =>
        For("status").SelectMany(status => status.Differences(File.ReadAllText(PathOf(status.Command))));

    /// <summary>Returns the epsilon after each round of the coordinator's ledger; none for a training without privacy.</summary>
    public double[] ReadEpsilons()
    {
        string ledger = PathOf("server/ledger.jsonl");
        if (!File.Exists(ledger)) return [];
        IEnumerable<JsonNode?> spent = File.ReadLines(ledger).Select(static line => JsonNode.Parse(line)!["privacy"]);
        return [.. spent.OfType<JsonNode>().Select(static round => (double)round["epsilon"]!)];
    }

    /// <summary>Returns the path of an unpacked file.</summary>
    public string PathOf(string path) => Path.Combine(Folder, path);

    /// <inheritdoc/>
    public void Dispose() => Directory.Delete(Folder, recursive: true);

    [GeneratedRegex(@"/tmp/skein-\w{4}/files/")]
    private static partial Regex FrozenFolder();

    private static RecordedCommand[] Transcript(string path) =>
        [.. File.ReadLines(path).Select(static line => JsonSerializer.Deserialize<RecordedCommand>(line, JsonSerializerOptions.Web)!)];
}
