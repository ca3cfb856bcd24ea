using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Microsoft.AspNetCore.Http;
using Microsoft.Extensions.Primitives;
using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>The answers to the dashboard's page. Thread-safe.</summary>
internal sealed class DashboardAnswers(RunLibrary library)
{
    private const int MaxPoints = 2000;
    private const int MaxNames = 300;
    private const int MaxCheckpoints = 500;

    /// <summary>The format of answers: numbers of curves are as exact as a screen is.</summary>
    public static JsonSerializerOptions Json { get; } = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        Converters = { new ShortNumber(), new JsonStringEnumConverter(JsonNamingPolicy.SnakeCaseLower) },
    };

    /// <summary>Returns the answer to a question.</summary>
    /// <param name="question">The last part of its path.</param>
    /// <param name="query">What it is about.</param>
    /// <exception cref="KeyNotFoundException">There is no such run, or question.</exception>
    /// <exception cref="IOException">Its files cannot be read.</exception>
    public object? Answer(string question, IQueryCollection query) => question switch
    {
        "runs" => new { library.Folders, Runs = library.Runs.Select(Describe).OfType<object>() },
        "run" => Details(Run(query)),
        "study" => StudyAnswers.Details(Run(query), library),
        "names" => Names(Run(query), query["find"].ToString()),
        "curves" => Curves(Run(query), query),
        "ranks" => Ranks(Run(query), query),
        "collectives" => Calls(Run(query)),
        "findings" => Run(query).Findings(),
        "logs" => RunLogs.Find(
            Run(query).Directory, query.TryGetValue("log", out var log) ? log.ToString() : null, query["find"].ToString()),
        _ => throw new KeyNotFoundException($"unknown API endpoint '{question}'"),
    };

    /// <summary>Returns what a page asks first, of the run that has changed last, by question.</summary>
    /// <exception cref="IOException">Its files cannot be read.</exception>
    public IReadOnlyDictionary<string, object?> First()
    {
        var first = new Dictionary<string, object?> { ["runs"] = Answer("runs", new QueryCollection()) };
        IEnumerable<RunFolder> runs = library.Runs.Where(static run => !StudyFiles.IsStudy(run.Directory));
        if (runs.MaxBy(static run => run.State.Changed) is not { } newest) return first;
        var query = new QueryCollection(new Dictionary<string, StringValues> { ["run"] = newest.Name });
        foreach (string question in (string[])["run", "names"]) first[question] = Answer(question, query);
        return first;
    }

    private RunFolder Run(IQueryCollection query) => library.Find(query["run"]);

    private object? Describe(RunFolder run)
    {
        try
        {
            if (StudyFiles.IsStudy(run.Directory)) return StudyAnswers.Describe(run, library);
            RunState state = run.State;
            return new
            {
                run.Name,
                state.Phase,
                state.Message,
                state.Workload,
                state.Model,
                state.Strategy,
                state.Workers,
                state.Step,
                state.Steps,
                state.StepName,
                state.Plan.StopsEarly,
                state.Plan.HasKnownLength,
                state.IsFederated,
                state.Epoch,
                state.Epochs,
                state.Loss,
                state.Accuracy,
                state.Score,
                state.SamplesPerSecond,
                state.TokensPerSecond,
                ElapsedSeconds = state.Elapsed.TotalSeconds,
                RemainingSeconds = state.Remaining?.TotalSeconds,
                state.Generation,
                Changed = state.Changed.ToUnixTimeMilliseconds(),
            };
        }
        catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
        {
            // It was deleted meanwhile.
            return null;
        }
    }

    private static object Details(RunFolder run)
    {
        MetricFile? leader = run.Leader;
        IReadOnlyList<RunTimeline.Generation> generations = RunTimeline.Generations(run.Directory);
        JsonObject? result = JsonObject.Create(RunReader.ReadObject(run.Directory, RunFiles.Summary));
        // The curve has it.
        result?.Remove("loss_history");
        // A summary may name neither the target nor the origin of the test rows.
        JsonObject? job = JsonObject.Create(RunReader.ReadObject(run.Directory, RunFiles.Job));
        string? lossUnit = RunMeasures.Read(run.Directory).LossUnit;
        return new
        {
            run.Name,
            run.Directory,
            run.Ranks,
            Axis = leader?.Axis ?? "step",
            Configuration = RunReader.ReadObject(run.Directory, RunFiles.Configuration),
            Options = job,
            Result = result,
            Units = RunMeasures.LossFields.ToDictionary(static field => field, _ => lossUnit),
            Target = job?["target"]?.ToString(),
            HasTestData = job?["test_data"] is not null,
            Generations = generations,
            Faults = RunTimeline.Faults(run.Directory)
                .Select(fault => fault with { Step = fault.Step ?? StepOf(fault, generations, leader) }),
            Checkpoints = RunTimeline.Checkpoints(run.Directory).TakeLast(MaxCheckpoints),
            HasTrace = File.Exists(Path.Combine(run.Directory, ChromeTrace.FileName)),
        };
    }

    // Steps have times since the beginning, which is that of the ranks' last meeting.
    private static long? StepOf(RunTimeline.Fault fault, IReadOnlyList<RunTimeline.Generation> generations, MetricFile? leader)
    {
        RunTimeline.Generation? then = generations.LastOrDefault(generation => generation.Time <= fault.Time)
            ?? (generations is [var first, ..] ? first : null);
        return then is null || leader?.TimeOf(Math.Max(1, then.Step)) is not { } began
            ? null
            : leader.StepAt(began + (fault.Time - then.Time).TotalSeconds);
    }

    private static object Names(RunFolder run, string text)
    {
        string[] names =
        [
            .. (run.Leader?.Names(withZeros: text.Length > 0) ?? [])
                .Where(name => name.Replace('_', ' ').Contains(text.Replace('_', ' '), StringComparison.OrdinalIgnoreCase)),
        ];
        return new { Names = names.Take(MaxNames), names.Length };
    }

    private static object Curves(RunFolder run, IQueryCollection query)
    {
        TimeSpan? time = query.ContainsKey("hurry") ? TimeSpan.Zero : null;
        (MetricFile[] files, double read) = run.Metrics(run.Ranks.Take(1).ToArray(), time);
        string[] names = [.. query["name"].OfType<string>()];
        return new
        {
            Read = read,
            files.FirstOrDefault()?.Last,
            Points = files.FirstOrDefault()?.Curves(names, Number(query, "from", 0), Number(query, "to", long.MaxValue), Points(query)),
        };
    }

    private static object Ranks(RunFolder run, IQueryCollection query)
    {
        (int[] ranks, RankOverview? overview) = run.ChooseRanks();
        (MetricFile[] files, double read) = run.Metrics(ranks);
        string name = query["name"].ToString();
        long last = files.Select(static file => file.Last).DefaultIfEmpty().Max();
        long from = Math.Clamp(Number(query, "from", 0), 0, last), to = Math.Clamp(Number(query, "to", long.MaxValue), from, last);
        long width = Math.Max(
            MetricFile.WidthFor(to - from + 1, Points(query)), files.Select(file => file.WidthOf(name)).DefaultIfEmpty(1).Max());
        from -= from % width;
        int count = (int)((to - from) / width) + 1;
        return new
        {
            Read = read,
            Last = last,
            Start = from,
            Width = width,
            Overview = overview is null ? null : Summarize(overview),
            Ranks = files.Select((file, at) => new
            {
                Rank = ranks[at],
                file.Last,
                Means = file.Means(name, from, width, count),
                Seconds = file.Sum("step_seconds"),
                Phases = RankState.PhasesOfStep.ToDictionary(static phase => phase.Name, phase => file.Sum($"{phase.Name}_seconds")),
                CpuSeconds = file.Sum("cpu_seconds"),
                CoreWaitSeconds = file.Sum("core_wait_seconds"),
                BytesSent = file.Sum("bytes_sent"),
                MemoryBytes = file.High("rss_bytes"),
            }),
        };
    }

    private static object Summarize(RankOverview overview) => new
    {
        Outliers = overview.Describe(),
        overview.UsualSeconds,
        Ranks = overview.Ranks.Select(static rank => rank.Rank),
        WorkSeconds = overview.Ranks.Select(static rank => (float)rank.WorkSeconds),
    };

    private static RunCalls Calls(RunFolder run) => RunCalls.Read(run.Directory, run.ChooseRanks().Ranks);

    private static int Points(IQueryCollection query) => (int)Math.Clamp(Number(query, "points", 300), 10, MaxPoints);

    private static long Number(IQueryCollection query, string name, long usual) =>
        long.TryParse(query[name], CultureInfo.InvariantCulture, out long number) ? number : usual;

    /// <summary>Writes what is drawn with five digits.</summary>
    private sealed class ShortNumber : JsonConverter<float>
    {
        public override float Read(ref Utf8JsonReader reader, Type typeToConvert, JsonSerializerOptions options) => reader.GetSingle();

        public override void Write(Utf8JsonWriter writer, float value, JsonSerializerOptions options)
        {
            Span<byte> text = stackalloc byte[32];
            value.TryFormat(text, out int length, "G5", CultureInfo.InvariantCulture);
            writer.WriteRawValue(text[..length], skipInputValidation: true);
        }
    }
}
