using System.Security.Cryptography;
using System.Text;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Migrations;
using Skein.Data.Tables;
using Skein.Workloads.Language.Corpus;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>Detects changes to the files that a study's trials read, which would make their values incomparable. Thread-safe.</summary>
/// <remarks>
/// A change of the data or of a pretrained model refuses a resume, and stops a running study. Data that a cluster reads from S3, or that
/// only its nodes see, cannot be checked, so a resume warns.
/// </remarks>
internal sealed class StudyData
{
    private const string Model = "model";

    private readonly List<Input> inputs = [];
    private readonly Lock gate = new();

    /// <summary>Reads every local file once.</summary>
    /// <param name="spec">The options that all trials share.</param>
    /// <param name="isOnCluster">Whether the nodes may see data that this machine cannot, which is then not checked.</param>
    /// <exception cref="UsageException">A file cannot be read.</exception>
    public StudyData(JobSpec spec, bool isOnCluster)
    {
        spec = spec.ToRepeatable();
        (string, string?)[] paths =
        [
            ("workload", DataChoice.NamesData(spec) ? spec.Workload : null), ("test_data", spec.TestData), ("text", spec.Text),
            (Model, PretrainedChoice.PathOf(spec)),
        ];
        foreach ((string key, string? path) in paths)
        {
            if (path is null) continue;
            var input = new Input(key, path);
            inputs.Add(input);
            if (isOnCluster && LocalPath.SchemeOf(path) is not null) continue;
            try
            {
                DataFile[] files = FilesOf(input);
                (input.Version, input.Digest) = (Hash(input, files, readsContent: false), Hash(input, files, readsContent: true));
            }
            catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
            {
                if (!isOnCluster) throw new UsageException(error.Message);
            }
        }
    }

    /// <summary>Returns the SHA-256 of each input, by its key in <c>job.json</c>; null for one that cannot be read here.</summary>
    public JsonObject ToJson() => new(inputs.Select(static input => KeyValuePair.Create(input.Key, (JsonNode?)input.Digest)));

    /// <summary>Returns the paths that cannot be compared with an earlier result of <see cref="ToJson"/>.</summary>
    public IEnumerable<string> Unverifiable(JsonObject? stored) =>
        inputs.Where(input => input.Digest is null || stored?[input.Key] is null).Select(static input => input.Path);

    /// <summary>Returns the path of an input whose content has changed, or null. It reads only those whose metadata has.</summary>
    /// <exception cref="IOException">A file cannot be read.</exception>
    public string? FindChange()
    {
        lock (gate)
        {
            foreach (Input input in inputs.Where(static input => input.Digest is not null))
            {
                DataFile[] files = FilesOf(input);
                string version = Hash(input, files, readsContent: false);
                if (version != input.Version && Hash(input, files, readsContent: true) != input.Digest) return input.Path;
                input.Version = version;
            }

            return null;
        }
    }

    /// <summary>Returns the refusal of changed data, which a running <paramref name="trial"/> may have read.</summary>
    public static UsageException Changed(string path, Trial? trial = null) => new(
        $"{path} has changed since the study began, so further trials would not be comparable: choose another --run-dir, or restore it"
        + $"{(trial is null ? "" : $", delete {trial.RunDirectory} and its checkpoints,")} and pass --resume");

    // An object's version is a digest already, and downloading it could take hours.
    private static string Hash(Input input, DataFile[] files, bool readsContent)
    {
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        foreach (DataFile file in files)
        {
            using Stream? content = readsContent && LocalPath.SchemeOf(file.Name) is null ? file.Open() : null;
            string name = file.Name[file.Name.AsSpan().CommonPrefixLength(input.Path)..].Replace('\\', '/');
            hash.AppendData(Encoding.UTF8.GetBytes($"{name} {file.Length} {(content is null ? file.Version : "")}\n"));
            if (content is not null) hash.AppendData(SHA256.HashData(content));
        }

        return Convert.ToHexStringLower(hash.GetHashAndReset());
    }

    // The fingerprints of stored studies must not change with the rules for listing files.
    private static DataFile[] FilesOf(Input input) =>
    [
        .. input.Key == Model ? List(input.Path, static name => Path.GetFileName(name) == name)
            : ImageSet.Holds(input.Path) ? ImageSet.Expand(input.Path).SelectMany(ListImages)
            : CorpusFiles.Find(input.Path, static _ => false, ReadingGroup.Alone, DataRuleSet.OfUnmarkedStudy).Files,
    ];

    private static IEnumerable<DataFile> ListImages(string path)
    {
        HashSet<string> images = [.. ImageSet.List(path, DataRuleSet.OfUnmarkedStudy).Names];
        return List(path, images.Contains);
    }

    private static IEnumerable<DataFile> List(string path, Func<string, bool> isRead)
    {
        var remote = RemoteFiles.Of(path);
        if (remote?.IsSingle ?? File.Exists(path)) return LocalFiles.Find(path, []);
        (string root, string[] names) = remote?.List(ImageSet.IsHidden) ?? LocalFiles.List(path, ImageSet.IsHidden);
        return names.Where(isRead).Select(name => remote?.Describe(name) ?? LocalFiles.Find(Path.Join(root, name), [])[0]);
    }

    private sealed record Input(string Key, string Path)
    {
        public string? Digest { get; set; }

        public string? Version { get; set; }
    }
}
