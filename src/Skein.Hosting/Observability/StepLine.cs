using System.Text.Json;
using System.Text.Json.Serialization;

namespace Skein.Hosting.Observability;

/// <summary>A line that a rank has written about a step (<c>StepLog</c>), as far as it is looked at here.</summary>
internal sealed record StepLine
{
    private const long UsualEnd = 32 << 10;
    private const long LongestEnd = 16 << 20;

    // Of all ranks together: about a hundred thousand lines, and half a second.
    private const long MostRead = 64 << 20;

    private static readonly JsonSerializerOptions Names = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    /// <summary>From 1; null in lines about something else.</summary>
    public long? Step { get; init; }

    /// <summary>Null where it is no number.</summary>
    public double? Loss { get; init; }

    /// <summary>True if that of this rank's own samples was one.</summary>
    public bool OwnLossIsFinite { get; init; } = true;

    /// <summary>That of this rank's samples; null where it has none.</summary>
    public double? OwnLoss { get; init; }

    /// <summary>The number of these samples; 0 in lines of before there was this number.</summary>
    public int OwnSamples { get; init; }

    public double LearningRate { get; init; }

    [JsonIgnore]
    public int Samples { get; init; }

    /// <summary>Reads <see cref="Samples"/>, which a run with differential privacy withholds as null.</summary>
    [JsonPropertyName("samples")]
    public int? SamplesOrNull { get => Samples; init => Samples = value ?? 0; }

    public double ElapsedSeconds { get; init; }
    public double StepSeconds { get; init; }
    public double DataSeconds { get; init; }
    public double ForwardSeconds { get; init; }
    public double BackwardSeconds { get; init; }
    public double CommunicationSeconds { get; init; }
    public double OptimizerSeconds { get; init; }
    public double CheckpointSeconds { get; init; }
    public double CoreWaitSeconds { get; init; }
    public double CpuSeconds { get; init; }
    public long RssBytes { get; init; }

    /// <summary>Of LibTorch, which the process has not disposed.</summary>
    public long Tensors { get; init; }

    /// <summary>That compute in this process; 0 where nobody has said so.</summary>
    public int Threads { get; init; }

    /// <summary>That the process may use.</summary>
    public int Cores { get; init; }

    public int Epoch { get; init; }

    /// <summary>The round, which a federation has in the place of steps, from 1.</summary>
    public long? Round { get; init; }

    /// <summary>Known of rounds only.</summary>
    public double? TestAccuracy { get; init; }

    /// <summary>The client whose update was the largest for its steps; null where updates are hidden.</summary>
    public int? LargestUpdateClient { get; init; }

    public double? LargestUpdateTimesMedian { get; init; }

    /// <summary>The time in which others could not have helped or hindered it.</summary>
    [JsonIgnore]
    public double OwnSeconds => StepSeconds - CommunicationSeconds;

    /// <summary>Reads the lines about steps or rounds of each rank; of a long run the last ones, which is told.</summary>
    public static IEnumerable<(int Rank, IReadOnlyList<StepLine> Lines)> ReadAll(string directory, Action<string>? leftOut)
    {
        IReadOnlyDictionary<int, string> files = Files(directory);
        // The same part of each file has about the same steps.
        double part = Math.Min(1, (double)MostRead / files.Values.Sum(static path => new FileInfo(path).Length));
        if (part < 1) leftOut?.Invoke($"only the last {part:0.#%} of this run's steps were analysed: a problem may have started earlier");
        foreach ((int rank, string path) in files)
        {
            using FileStream file = Open(path);
            yield return (rank, ReadFrom(file, (long)((1 - part) * file.Length)));
        }
    }

    /// <summary>The files of metrics in a run's folder, by rank.</summary>
    public static IReadOnlyDictionary<int, string> Files(string directory)
    {
        var files = new SortedDictionary<int, string>();
        foreach (string path in Directory.EnumerateFiles(directory, "*metrics.jsonl"))
        {
            string name = Path.GetFileName(path);
            int rank = 0;
            if (name == "metrics.jsonl" || (name.Split('-', '.') is ["rank", var number, ..] && int.TryParse(number, out rank)))
            {
                files[rank] = path;
            }
        }

        return files;
    }

    /// <summary>Reads the last lines about steps or rounds, however long the file is.</summary>
    public static IReadOnlyList<StepLine> ReadEnd(string path)
    {
        using FileStream file = Open(path);
        for (long length = UsualEnd; ; length *= 2)
        {
            long start = Math.Max(0, file.Length - length);
            List<StepLine> lines = ReadFrom(file, start);
            if (lines.Count > 0 || start == 0 || length >= LongestEnd) return lines;
        }
    }

    private static List<StepLine> ReadFrom(FileStream file, long start)
    {
        file.Position = start;
        // It begins within a line.
        return [.. Read(file, skip: start == 0 ? 0 : 1).Where(static line => (line.Step ?? line.Round) is not null)];
    }

    /// <summary>Reads the lines from where the file is, without the first ones; the last may be under way.</summary>
    private static IEnumerable<StepLine> Read(FileStream file, int skip)
    {
        using var lines = new StreamReader(file, leaveOpen: true);
        for (; skip > 0; skip--) lines.ReadLine();
        while (lines.ReadLine() is { } line)
        {
            StepLine? step = null;
            try
            {
                step = JsonSerializer.Deserialize<StepLine>(line, Names);
            }
            catch (JsonException)
            {
                // Half a line, or somebody else's.
            }

            if (step is not null) yield return step;
        }
    }

    private static FileStream Open(string path) => new(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
}
