using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;

namespace Skein.Hosting.Observability;

/// <summary>The status of a run: running, finished, paused, stopped or failed.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<RunPhase>))]
internal enum RunPhase
{
    /// <summary>The run's processes are alive or still writing.</summary>
    [JsonStringEnumMemberName("running")]
    Running,

    /// <summary>The run completed.</summary>
    [JsonStringEnumMemberName("finished")]
    Finished,

    /// <summary>The run has a result for a part of its schedule, like a trial that a study has not promoted.</summary>
    [JsonStringEnumMemberName("paused")]
    Paused,

    /// <summary>The run ended early, because of a stop request or for an unknown reason.</summary>
    [JsonStringEnumMemberName("stopped")]
    Stopped,

    /// <summary>The run ended with an error.</summary>
    [JsonStringEnumMemberName("failed")]
    Failed,
}

/// <summary>A snapshot of a live or finished run's progress and speed, read from its run directory. Immutable.</summary>
internal sealed class RunState
{
    // Whoever writes nothing for longer, and is no process of this machine, does not run.
    private static readonly TimeSpan Silence = TimeSpan.FromSeconds(15);

    // A run in a bucket updates its status every 30 seconds at least.
    private static readonly TimeSpan StatusSilence = TimeSpan.FromSeconds(75);

    private RunState(StepPlan plan) => Plan = plan;

    /// <summary>Whether the run is running, finished, paused, stopped or failed.</summary>
    public RunPhase Phase { get; private init; }

    /// <summary>The message in the <c>status.json</c> of a stopped or failed run; otherwise null.</summary>
    public string? Message { get; private init; }

    /// <summary>The workload's name; null if unknown.</summary>
    public string? Workload { get; private init; }

    /// <summary>The model's name.</summary>
    public string? Model { get; private init; }

    /// <summary>The strategy's name.</summary>
    public string? Strategy { get; private init; }

    /// <summary>The initial number of ranks.</summary>
    public int? Workers { get; private init; }

    /// <summary>The latest step, or round of a federated run; 0 before the first.</summary>
    public long Step { get; private init; }

    /// <summary>The number of steps that the run takes unless it stops early.</summary>
    public long? Steps => Plan.Steps;

    /// <summary>What the run counts, such as <c>step</c>, <c>round</c> or <c>candidate</c>.</summary>
    public string StepName => Plan.StepName;

    internal StepPlan Plan { get; }

    internal bool IsFederated { get; private init; }

    /// <summary>The current one-based epoch; null for a run without epochs, such as trees or a federation.</summary>
    public int? Epoch { get; private init; }

    /// <summary>The planned total number of epochs.</summary>
    public int? Epochs => Plan.Epochs;

    /// <summary>The latest training loss, or the test loss of a finished run.</summary>
    public double? Loss { get; private init; }

    /// <summary>The test accuracy, from 0 to 1.</summary>
    public double? Accuracy { get; private init; }

    /// <summary>The score that stands for the run in a list; null before its first step.</summary>
    internal Score? Score { get; private init; }

    /// <summary>The recent throughput, or the overall throughput of a finished run.</summary>
    public double? SamplesPerSecond { get; private init; }

    /// <summary>For a language model, <see cref="SamplesPerSecond"/> in tokens; otherwise null.</summary>
    internal double? TokensPerSecond => SamplesPerSecond * TokensPerSample;

    private double? TokensPerSample { get; init; }

    /// <summary>The training time so far.</summary>
    public TimeSpan Elapsed { get; private init; }

    /// <summary>The estimated remaining training time; null if unknown.</summary>
    public TimeSpan? Remaining { get; private init; }

    /// <summary>The number of times the ranks have formed a process group; null if not recorded.</summary>
    public long? Generation { get; private init; }

    /// <summary>The time at which step metrics were last written.</summary>
    public DateTimeOffset Changed { get; private init; }

    /// <summary>Returns whether a directory is a run directory.</summary>
    public static bool IsRun(string directory) => RunReader.IsRun(directory);

    /// <summary>Reads the state from the directory of a run or a study.</summary>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    /// <exception cref="InvalidDataException">The directory is not a run directory.</exception>
    public static RunState Read(string directory)
    {
        StoredFormat.RunDirectory.CheckFolder(directory);
        if (StudyFiles.IsStudy(directory)) return ReadStudy(directory);
        if (!IsRun(directory))
        {
            throw new InvalidDataException($"{directory} is not a run directory: it has no {RunFiles.Metrics} and no per-rank files");
        }

        JsonElement asked = RunReader.ReadObject(directory, RunFiles.Configuration);
        JsonElement result = RunReader.ReadObject(directory, RunFiles.Summary);
        string? metrics = RunReader.MetricFiles(directory).Values.FirstOrDefault();
        IReadOnlyList<StepLine> lines = metrics is null ? [] : RunReader.ReadLastSteps(metrics);
        StepLine? last = lines.Count > 0 ? lines[^1] : null;
        DateTimeOffset changed = File.GetLastWriteTimeUtc(metrics ?? directory);
        double step = lines.Count == 0 ? 0 : Mean(static line => line.StepSeconds);
        var plan = StepPlan.Read(asked);
        long done = last?.Step ?? last?.Round ?? 0;
        bool hasResult = result.EnumerateObject().Any();
        RunEnding? ending = hasResult ? null : RunEnding.Read(directory);
        RunPhase ofResult = result.Number("paused_at") is null ? RunPhase.Finished : RunPhase.Paused;
        RunPhase phase = hasResult ? ofResult : PhaseOf(ending) ?? InferPhase(directory, asked, changed);
        bool hasTimeLeft = phase == RunPhase.Running && plan.HasKnownDuration && step > 0 && plan.Steps > done;
        double? loss = result.Number("test_loss") ?? last?.Loss;
        double? accuracy = result.Number("test_accuracy") ?? last?.TestAccuracy;
        bool hasBatches = asked.Number("batch_size") != 0 && (plan.HasBatches || last?.Step is null);
        double? recentThroughput = step > 0 ? Mean(static line => line.Samples) / step : null;
        double elapsed = EarlierAttempts.Read(directory).WallSeconds + (last?.ElapsedSeconds ?? 0);
        var measures = new RunMeasures(asked, result, RunReader.ReadObject(directory, RunFiles.Job));
        return new RunState(plan)
        {
            Phase = phase,
            Message = ending?.Message,
            Workload = asked.Text("workload"),
            Model = asked.Text("model"),
            Strategy = asked.Text("strategy"),
            Workers = (int?)(asked.Number("world_size") ?? asked.Number("clients")),
            Step = done,
            IsFederated = last is { Step: null },
            Epoch = last?.Step is null || !plan.HasBatches ? null : last.Epoch + 1,
            Loss = loss,
            Accuracy = accuracy,
            Score = measures.FindMainScore(accuracy, loss),
            // A task without batches, such as trees, has no such throughput.
            SamplesPerSecond = hasBatches ? result.Number("samples_per_second") ?? recentThroughput : null,
            TokensPerSample = asked.Number("tokens_per_sample"),
            Elapsed = TimeSpan.FromSeconds(result.Number("wall_seconds") ?? elapsed),
            Remaining = hasTimeLeft ? TimeSpan.FromSeconds((plan.Steps!.Value - done) * step) : null,
            Generation = RunTimeline.Generations(directory) is [.., var now] ? now.Number : null,
            Changed = changed,
        };

        double Mean(Func<StepLine, double> perStep) =>
            lines.Sum(line => perStep(line) * line.Steps) / lines.Sum(static line => (double)line.Steps);
    }

    // A study's status counts its ended trials as steps.
    private static RunState ReadStudy(string directory)
    {
        bool isRunning = RunDirectoryLock.IsHeld(directory);
        RunEnding? ending = isRunning ? null : RunEnding.Read(directory);
        JsonElement status = RunReader.ReadObject(directory, RunFiles.Status);
        // A tuner that was killed could not record its end.
        RunPhase unrecorded = status.Text("state") == "running" ? RunPhase.Stopped : RunPhase.Finished;
        return new RunState(new StepPlan("trial", Steps: null))
        {
            Phase = isRunning ? RunPhase.Running : PhaseOf(ending) ?? unrecorded,
            Message = ending?.Message,
            Strategy = "study",
            Step = (long)(status.Number("step") ?? 0),
            Changed = File.GetLastWriteTimeUtc(Path.Combine(directory, RunFiles.Study)),
        };
    }

    /// <summary>Returns the phase of a run or study that has ended without a result; null for any other.</summary>
    private static RunPhase? PhaseOf(RunEnding? ending) => ending switch
    {
        null => null,
        { IsFailure: true } => RunPhase.Failed,
        _ => RunPhase.Stopped,
    };

    // Ranks also leave in good order when they stop, and their launcher records that only afterwards.
    private static RunPhase InferPhaseAfterFarewell(string directory, DateTimeOffset silent)
    {
        if (RunReader.ReadObject(directory, RunFiles.Status).Text("state") != "running") return RunPhase.Finished;
        return HasHeartbeat(directory, silent) ? RunPhase.Running : RunPhase.Stopped;
    }

    private static bool HasHeartbeat(string directory, DateTimeOffset since) =>
        File.GetLastWriteTimeUtc(Path.Combine(directory, RunFiles.Status)) > since
        && RunReader.ReadObject(directory, RunFiles.Status).Text("state") == "running";

    // A copy from a bucket has no lock, and its metrics and recorders may be minutes old.
    private static bool IsCopyOfLiveRun(string directory) => !File.Exists(Path.Combine(directory, RunFiles.Lock))
        && HasHeartbeat(directory, TimeProvider.System.GetUtcNow() - StatusSilence);

    // A single worker writes no recorder, so it leaves that of the workers whose run it resumes.
    private static bool IsOfPreviousRun(FlightRecording leader, string directory, JsonElement asked)
    {
        DateTimeOffset started = File.GetLastWriteTimeUtc(Path.Combine(directory, RunFiles.Configuration));
        return asked.Number("world_size") == 1 && leader.WorldSize > 1 && leader.Alive / 1_000_000 < started.ToUnixTimeMilliseconds();
    }

    private static RunPhase InferPhase(string directory, JsonElement asked, DateTimeOffset changed)
    {
        if (IsCopyOfLiveRun(directory)) return RunPhase.Running;
        DateTimeOffset silent = TimeProvider.System.GetUtcNow() - Silence;
        try
        {
            string recorder = Path.Combine(directory, RunFiles.RankRecorder(0));
            FlightRecording? leader = File.Exists(recorder) ? FlightRecording.Read(recorder) : null;
            if (leader is not null && !IsOfPreviousRun(leader, directory, asked))
            {
                if (leader.Ending == EndChecks.RecorderFarewell) return InferPhaseAfterFarewell(directory, silent);
                if (leader.Ending is not null) return RunPhase.Stopped;
                if (leader.Host == Environment.MachineName) return leader.IsRunning ? RunPhase.Running : RunPhase.Stopped;
                return DateTimeOffset.FromUnixTimeMilliseconds(leader.Alive / 1_000_000) > silent ? RunPhase.Running : RunPhase.Stopped;
            }
        }
        catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
        {
            // What is written has to tell.
        }

        // A step, a round or the final scoring may take minutes.
        return changed > silent || HasHeartbeat(directory, silent) ? RunPhase.Running : RunPhase.Stopped;
    }
}
