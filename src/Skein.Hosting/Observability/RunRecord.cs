using System.Text.Json;
using Skein.Core.Files;
using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Observability;

/// <summary>All that the ranks of a run have left in its folder.</summary>
/// <param name="Directory">The folder.</param>
/// <param name="Recordings">What ranks called, and how they ended, on one clock.</param>
/// <param name="Steps">What steps cost each rank.</param>
/// <param name="Rounds">What the rounds of a federated training were like.</param>
/// <param name="Configuration">What the run was started with; an empty object where that is not known.</param>
internal sealed record RunRecord(
    string Directory, IReadOnlyList<FlightRecording> Recordings, IReadOnlyDictionary<int, IReadOnlyList<StepLine>> Steps,
    IReadOnlyList<StepLine> Rounds, JsonElement Configuration)
{
    private const int LogEnd = 1 << 20;

    // Over all ranks: about a hundred thousand lines, and half a second.
    private const long MaxRead = 64 << 20;
    private const int MaxLinesPerRank = 20_000;

    // The checks of trends need 40 lines that all ranks have, however many ranks share the budget.
    private const int FewestLinesPerRank = 64;
    private const int MaxUnreadableNamed = 8;

    /// <param name="directory">The folder.</param>
    /// <param name="leftOut">Told of what is not read.</param>
    public static RunRecord Read(string directory, Action<string>? leftOut)
    {
        StoredFormat.RunDirectory.CheckFolder(directory);
        IReadOnlyList<FlightRecording> recordings = RankClock.Align(ReadRecordings(directory, leftOut));
        var steps = new SortedDictionary<int, IReadOnlyList<StepLine>>();
        var rounds = new List<StepLine>();
        IReadOnlyDictionary<int, string> files = RunReader.MetricFiles(directory);
        List<StepPoint> losses = ReadLosses(files.Values);
        // The same part of each file covers about the same steps.
        double part = Math.Min(1, (double)MaxRead / files.Values.Sum(static path => new FileInfo(path).Length));
        if (losses.Count > 0) part = Math.Clamp((double)FewestLinesPerRank / losses.Count, part, 1);
        if (losses.Count > MaxLinesPerRank) part = Math.Min(part, (double)MaxLinesPerRank / losses.Count);
        foreach ((int rank, string path) in files)
        {
            IReadOnlyList<StepLine> lines = RunReader.ReadSteps(path, (long)((1 - part) * new FileInfo(path).Length));
            if (lines.Where(static line => line.Step is not null).ToArray() is { Length: > 0 } own) steps[rank] = own;
            rounds.AddRange(lines.Where(static line => line.Round is not null));
        }

        if (part < 1 && rounds.Count > 0) leftOut?.Invoke($"only the rounds from {rounds[0].Round} on were analysed");
        return new RunRecord(directory, recordings, steps, rounds, RunReader.ReadObject(directory, RunFiles.Configuration))
        {
            DetailedSince = part < 1 ? steps.Values.Max(static lines => (long?)lines[0].FirstStep) : null,
            Losses = losses,
        };
    }

    /// <summary>Reads the recent calls of every rank, and names the first few unreadable files.</summary>
    public static IReadOnlyList<FlightRecording> ReadRecordings(string directory, Action<string>? leftOut)
    {
        List<string> errors = [];
        var recordings = FlightRecording.ReadRecent(RunFiles.Find(directory, RunFiles.RankRecorder).Values, errors.Add);
        foreach (string error in errors.Take(MaxUnreadableNamed)) leftOut?.Invoke(error);
        int unnamed = errors.Count - MaxUnreadableNamed;
        if (unnamed > 0) leftOut?.Invoke($"{Plural.Count(unnamed, "more flight recorder")} could not be read");
        return recordings;
    }

    /// <summary>The step from which <see cref="Steps"/> covers a long run; null if it covers all of it.</summary>
    public long? DetailedSince { get; private init; }

    /// <summary>The first rank's loss over the whole run, however long it is.</summary>
    public List<StepPoint> Losses { get; private init; } = [];

    /// <summary>For a copy of a run in a bucket: its URL, any S3 endpoint, and a listing of its checkpoints' steps.</summary>
    public (string Url, string? Endpoint, Func<IEnumerable<long>> ListCheckpoints)? Origin { get; init; }

    public RunMethods Methods => field ??= RunMethods.Read(Directory);

    public GradientCheck Gradients => field ??= GradientCheck.Read(this);

    /// <summary>A word of the configuration.</summary>
    public string? Text(string name) => Configuration.Text(name);

    /// <summary>The last lines that ranks have written in the latest attempt, from the end.</summary>
    public IEnumerable<(int Rank, string Line)> LogLines()
    {
        SortedDictionary<int, string> logs = RunFiles.Find(Directory, RunFiles.RankLog);
        long tail = Math.Min(LogEnd, MaxRead / Math.Max(1, logs.Count));
        foreach ((int rank, string path) in logs)
        {
            string recorder = Path.Combine(Directory, RunFiles.RankRecorder(rank));
            bool isOfEarlierAttempt = !File.Exists(recorder) && File.Exists($"{recorder}.earlier");
            if (isOfEarlierAttempt) continue;
            using var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
            if (file.Length > tail) file.Seek(-tail, SeekOrigin.End);
            using var lines = new StreamReader(file);
            foreach (string line in lines.ReadToEnd().Split('\n').Reverse())
            {
                if (line.Contains(RunFiles.ResumeMark, StringComparison.Ordinal)) break;
                yield return (rank, line);
            }
        }
    }

    // Rank 0 may have been killed before its first line.
    private static List<StepPoint> ReadLosses(IEnumerable<string> files)
    {
        if (files.FirstOrDefault(static path => new FileInfo(path).Length > 0) is not { } first) return [];
        (List<StepPoint> points, string axis) = StepSeries.ReadPoints(first, "loss");
        return axis == "step" ? points : [];
    }
}
