using System.Collections.Concurrent;
using Skein.Core.Notices;
using Skein.Jobs.Resolving;

namespace Skein.Cli.Tests.Faults;

/// <summary>How a job ended: with a summary, or with a refusal.</summary>
internal sealed record JobOutcome(string Run, TrainSummary? Summary, string? Refusal, IReadOnlyCollection<string> Lines)
{
    /// <summary>Whether the refusal says that the checkpoint belongs to another model or to other data.</summary>
    public bool RejectsCheckpoint { get; init; }

    public bool HasLogged(string text) => Lines.Any(line => line.Contains(text, StringComparison.Ordinal));

    public int CountLines(string file, string text) =>
        File.ReadLines(Path.Combine(Run, file)).Count(line => line.Contains(text, StringComparison.Ordinal));
}

/// <summary>Runs small jobs on one table, with their workers as threads, and each job only once.</summary>
/// <remarks>
/// A job is a list of flags, each with a value; of two values the later one wins. In a value, <c>{folder}</c> stands for the folder of
/// the tables, <c>{run}</c> for the job's run directory, and <c>{earlier}</c> for a shorter run.
/// </remarks>
internal sealed class TableJobs : IDisposable
{
    private const string Table = "--workload {folder}/data.csv --target y --date-order dmy --max-steps 8";
    private const string Shorter = "--max-steps 3 --checkpoint-every 3", Earlier = "{earlier}";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-options-").FullName;
    private readonly Dictionary<string, JobOutcome> outcomes = [];
    private int runs;

    public TableJobs()
    {
        File.WriteAllLines(Path.Combine(folder, "data.csv"), CreateRows(seed: 1));
        File.WriteAllLines(Path.Combine(folder, "copy.csv"), CreateRows(seed: 1));
        File.WriteAllLines(Path.Combine(folder, "other.csv"), CreateRows(seed: 2));
        File.WriteAllLines(Path.Combine(folder, "ragged.csv"), [.. CreateRows(seed: 1), "1,2,3,4,5,6,7,8"]);
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    /// <summary>Returns a job with a new run directory.</summary>
    public JobSpec CreateSpec(string job) => Parse(job, Path.Combine(folder, $"{runs++}", "run"), earlier: null);

    /// <summary>Returns the refusal that a job gets before it reads data, or null.</summary>
    public string? Validate(string job)
    {
        // Only an existing run can be opened.
        if (job.Contains(Earlier, StringComparison.Ordinal)) return null;
        try
        {
            JobResolver.Validate(Parse(job, Path.Combine(folder, "run"), null));
            return null;
        }
        catch (UsageException refusal)
        {
            return refusal.Message;
        }
    }

    /// <param name="job">The job without the option.</param>
    /// <param name="option">The flag under test and its value; may be empty.</param>
    /// <param name="resumes">Whether to resume a shorter run, which did not have the option.</param>
    public async Task<JobOutcome> RunAsync(string job, string option, bool resumes)
    {
        string key = $"{job} {option} {resumes}";
        if (outcomes.TryGetValue(key, out JobOutcome? known)) return known;

        bool needsEarlier = resumes || option.Contains(Earlier, StringComparison.Ordinal);
        JobOutcome? earlier = needsEarlier ? await RunAsync($"{job} {Shorter}", "", resumes: false) : null;
        if (earlier is { Refusal: not null }) return earlier;

        string run = Path.Combine(folder, $"{runs++}", "run");
        if (resumes) CopyFolder(earlier!.Run, run);
        JobSpec spec = Parse($"{job} {option}", run, earlier?.Run);
        return outcomes[key] = await TrainAsync(resumes ? spec with { Resume = true } : spec);
    }

    private static async Task<JobOutcome> TrainAsync(JobSpec spec)
    {
        // The jobs are written as flags, which their messages must name.
        LibraryBoundary.EnterCommand();
        ConcurrentQueue<string> lines = [];
        string run = spec.RunDirectory!;
        try
        {
            ValidatedJob options = JobResolver.Validate(spec);
            if (options is { WorldSize: 1, Elastic: null })
            {
                JobResult result = await new JobRunner { Logger = new LineWatch(lines.Enqueue) }.RunAsync(spec);
                return new(run, result.Summary!, null, lines);
            }

            await using var cluster = new ThreadCluster(spec, options.WorldSize);
            Exception[] failures = [.. (await cluster.RunAsync()).OfType<Exception>()];
            if (Array.Find(failures, static error => error is UsageException or InvalidDataException) is { } refusal) throw refusal;
            Assert.Empty(failures);
            return new(run, TrainSummary.Read(run)!, null, lines);
        }
        catch (InvalidDataException error) when (spec.Resume)
        {
            return new(run, null, error.Message, lines) { RejectsCheckpoint = true };
        }
        catch (Exception error) when (error is UsageException || (error is InvalidOperationException && spec.Device == "cuda"))
        {
            return new(run, null, error.Message, lines);
        }
    }

    // The dates can be read in either order, and the shops' names need quotes and end in a backslash.
    private static IEnumerable<string> CreateRows(int seed)
    {
        var random = new Random(seed);
        yield return "a,b,day,shop,y";
        for (int row = 0; row < 300; row++)
        {
            (int a, int b, int shop) = (random.Next(100), random.Next(1, 30), random.Next(12));
            (int day, int month) = (random.Next(1, 13), random.Next(1, 13));
            int label = a + (2 * b) + (6 * day) + (4 * shop) + random.Next(40) > 170 ? 1 : 0;
            yield return $"{a}.5,{b},{day:00}/{month:00}/2024,\"shop, {shop}\\\",{label}";
        }
    }

    private static void CopyFolder(string source, string target)
    {
        foreach (string file in Directory.GetFiles(source, "*", SearchOption.AllDirectories))
        {
            string copy = Path.Combine(target, Path.GetRelativePath(source, file));
            Directory.CreateDirectory(Path.GetDirectoryName(copy)!);
            File.Copy(file, copy);
        }
    }

    private JobSpec Parse(string job, string run, string? earlier)
    {
        var spec = new JobSpec { RunDirectory = run };
        foreach (string[] pair in $"{Table} {job}".Split(' ', StringSplitOptions.RemoveEmptyEntries).Chunk(2))
        {
            spec = spec.With(pair[0], pair[1].Replace("{folder}", folder).Replace("{run}", run).Replace(Earlier, earlier));
        }

        return spec;
    }
}
