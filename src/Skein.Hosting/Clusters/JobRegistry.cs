using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;

namespace Skein.Hosting.Clusters;

/// <summary>A job in a <see cref="JobRegistry"/>.</summary>
/// <param name="Job">The job.</param>
/// <param name="Result">Its final status, once it has been seen; null until then.</param>
public sealed record JobRecord(SubmittedJob Job, JobStatus? Result = null);

/// <summary>
/// The jobs that a user has submitted from this machine, one file each, so that <c>skein jobs</c> finds them by name. Thread-safe.
/// </summary>
/// <remarks>
/// The records are in <c>~/.local/state/skein/jobs</c>, and deleting one forgets its job. <c>skein jobs list</c> also shows the user's
/// other Skein jobs on Slurm, and all of those in the Kubernetes namespace.
/// </remarks>
/// <param name="directory">The folder of the records, which is created when needed.</param>
internal sealed class JobRegistry(string directory)
{
    private static readonly StoredFormat Format = new("skein-job", 1);

    private static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        Converters = { new JsonStringEnumConverter(JsonNamingPolicy.SnakeCaseLower) },
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
        IgnoreReadOnlyProperties = true,
    };

    /// <summary>The user's registry: <c>$XDG_STATE_HOME/skein/jobs</c>, or else <c>~/.local/state/skein/jobs</c>.</summary>
    public static JobRegistry Default => new(Path.Combine(StateDirectory(), "jobs"));

    /// <summary>Adds a record, or replaces the one of the same name.</summary>
    /// <exception cref="IOException">The record cannot be written.</exception>
    public void Save(JobRecord record)
    {
        if (!ClusterJob.IsValidName(record.Job.Name)) throw new ArgumentException($"'{record.Job.Name}' is not a job name", nameof(record));
        // The copied output of an earlier job must not pass for that of a new one.
        if (record.Result is null && File.Exists(LogOf(record.Job))) File.Delete(LogOf(record.Job));
        var stored = new Stored(Format.Name, Format.Version, record.Job, record.Result);
        DurableFile.Write(PathOf(record.Job.Name), file => JsonSerializer.Serialize(file, stored, Json), ownerOnly: true);
    }

    /// <summary>Returns the latest job of that name, or null.</summary>
    /// <exception cref="InvalidDataException">The record is corrupt or has a newer format.</exception>
    public JobRecord? Find(string name) => ClusterJob.IsValidName(name) && File.Exists(PathOf(name)) ? Read(PathOf(name)) : null;

    /// <summary>Returns all records, oldest first.</summary>
    /// <param name="skipped">Receives the error message of each record that cannot be read.</param>
    public IReadOnlyList<JobRecord> List(Action<string>? skipped = null)
    {
        List<JobRecord> records = [];
        foreach (string path in Directory.Exists(directory) ? Directory.GetFiles(directory, "*.json") : [])
        {
            try
            {
                records.Add(Read(path));
            }
            catch (Exception error) when (error is InvalidDataException or IOException)
            {
                skipped?.Invoke(error.Message);
            }
        }

        return [.. records.OrderBy(static record => record.Job.SubmittedAt)];
    }

    /// <summary>Returns the user's folder for data that outlives a command.</summary>
    internal static string StateDirectory()
    {
        if (Environment.GetEnvironmentVariable("XDG_STATE_HOME") is { Length: > 0 } given)
        {
            return Path.GetFullPath(Path.Combine(LocalPath.Checked(given, "XDG_STATE_HOME"), "skein"));
        }

        string home = Environment.GetFolderPath(Environment.SpecialFolder.UserProfile);
        return home.Length > 0 ? Path.Combine(home, ".local", "state", "skein") : UserCache.PathOf("state");
    }

    /// <summary>Returns the path of the copy of a job's output, which need not exist.</summary>
    internal string LogOf(SubmittedJob job) => Path.Combine(directory, $"{job.Name}.log");

    private string PathOf(string name) => Path.Combine(directory, $"{name}.json");

    private static JobRecord Read(string path)
    {
        byte[] bytes = BoundedFile.ReadAllBytes(path);
        Format.Check(path, bytes);
        try
        {
            Stored stored = JsonSerializer.Deserialize<Stored>(bytes, Json) ?? throw new JsonException("it is null");
            return new JobRecord(stored.Job, stored.Result);
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{path} is not a valid job record; delete it ({error.Message})", error);
        }
    }

    private sealed record Stored(string Format, int Version, SubmittedJob Job, JobStatus? Result = null);
}
