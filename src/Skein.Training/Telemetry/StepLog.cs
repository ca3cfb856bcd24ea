using System.Diagnostics;
using Skein.Training.Telemetry;
using TorchSharp;

namespace Skein.Training;

/// <summary>
/// Writes one line of JSON per step, with its metrics, time breakdown and resource usage. Unless <see cref="IsBatched"/> is set, each line
/// is written at the end of its step, so it survives a crash. <c>skein diagnose</c> reads these logs as <c>rank-N.metrics.jsonl</c> in the
/// run directory. Call it from <see cref="Trainer{TBatch}.StepCompleted"/>. Not thread-safe.
/// </summary>
/// <param name="stream">Gets each line in one piece; its owner disposes it.</param>
/// <param name="bytesSent">Returns how many bytes this rank has sent so far; null where that is not known.</param>
public sealed class StepLog(Stream stream, Func<long>? bytesSent = null)
{
    // Reading it takes as long as a short step.
    private static readonly long SystemInterval = Stopwatch.Frequency / 5;
    private static readonly TimeSpan LongestWait = TimeSpan.FromMilliseconds(500);

    private readonly Lock gate = new();
    private readonly Queue<Entry> waiting = new();
    private readonly NumberLines lines = new();
    private readonly SampledSteps sampled = new();
    private readonly long start = Stopwatch.GetTimestamp();
    private ProcessUsage before = ProcessUsage.Now();
    private long bytesBefore = bytesSent?.Invoke() ?? 0;
    private EvaluationReport? evaluation;
    private TimeSpan processorOfStep;
    private TimeSpan latest;
    private long steps;
    private int stepsUnread;
    private bool isWatched;

    /// <summary>
    /// Whether to buffer lines and write them about five times per second (at most half a second late), since a write costs about 1% of a 7
    /// ms step. A killed process then loses its last lines. Call <see cref="Flush"/> after the last step.
    /// </summary>
    public bool IsBatched { get; init; }

    /// <summary>Writes the JSON line for a completed training step.</summary>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void Add(StepInfo step)
    {
        stepsUnread++;
        steps++;
        // Often at first: the first step's processor time, in which code is compiled, would else stand for those of many.
        bool reads = sampled.Next(SystemInterval) || long.IsPow2(steps);
        ProcessUsage usage = reads ? ProcessUsage.Now() : before with { GarbageCollection = GC.GetTotalPauseDuration() };
        if (reads) (processorOfStep, stepsUnread) = ((usage.Processor - before.Processor) / stepsUnread, 0);
        long bytes = bytesSent?.Invoke() ?? 0;
        var entry = new Entry(
            step, evaluation, Stopwatch.GetElapsedTime(start), bytes - bytesBefore, torch.Tensor.TotalCount,
            usage.Since(before) with { Processor = processorOfStep });
        (before, bytesBefore, evaluation) = (usage, bytes, null);
        lock (gate)
        {
            waiting.Enqueue(entry);
            latest = entry.Elapsed;
            // A run is resumed after its checkpoint, and needs the lines up to there.
            if (!IsBatched || reads || !float.IsFinite(step.Loss) || step.Phases.Checkpoint > TimeSpan.Zero) Flush();
            if (waiting.Count == 0 || isWatched) return;
            isWatched = true;
            new Thread(Watch) { IsBackground = true, Name = "skein metrics" }.Start();
        }
    }

    /// <summary>
    /// Logs an evaluation result as part of the next step's line, because that step's loss is computed with the same parameters. Call it
    /// from <see cref="Trainer{TBatch}.EvaluationCompleted"/>.
    /// </summary>
    public void Add(EvaluationInfo measured)
    {
        ArgumentNullException.ThrowIfNull(measured);
        evaluation = measured.Report;
    }

    /// <summary>Logs a step that this rank abandoned because its loss was NaN or infinite.</summary>
    /// <param name="step">As <see cref="StepInfo.Step"/>.</param>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void AddUnfinished(long step)
    {
        lock (gate)
        {
            Flush();
            lines.Add("step"u8, step);
            lines.Add("loss"u8, float.NaN);
            lines.Add("own_loss_is_finite"u8, "false"u8);
            lines.End();
            lines.WriteTo(stream);
        }
    }

    /// <summary>Writes any lines buffered by <see cref="IsBatched"/>.</summary>
    /// <exception cref="IOException">They cannot be written.</exception>
    public void Flush()
    {
        lock (gate)
        {
            if (waiting.Count == 0) return;
            while (waiting.TryDequeue(out Entry entry)) Format(entry);
            lines.WriteTo(stream);
        }
    }

    // The next step may never end. No timer: each time it would wake a thread of the pool, which then spins on a core that trains.
    private void Watch()
    {
        for (TimeSpan? wait = LongestWait; wait is { } time; wait = FlushIfLate()) Thread.Sleep(time);
    }

    /// <returns>The time until a line may be late; null if no step has come for that long.</returns>
    private TimeSpan? FlushIfLate()
    {
        lock (gate)
        {
            TimeSpan left = (waiting.TryPeek(out Entry first) ? first.Elapsed : latest) + LongestWait - Stopwatch.GetElapsedTime(start);
            if (left > TimeSpan.Zero) return left + TimeSpan.FromMilliseconds(1);
            isWatched = false;
            try
            {
                Flush();
            }
            catch (Exception error) when (error is IOException or ObjectDisposedException)
            {
                // The next step finds out for itself, if there is one.
            }

            return null;
        }
    }

    private void Format(in Entry entry)
    {
        (StepInfo step, ProcessUsage usage) = (entry.Step, entry.Usage);
        lines.Add("step"u8, step.Step);
        lines.Add("epoch"u8, step.Epoch);
        lines.Add("loss"u8, step.Loss);
        if (!step.OwnLossIsFinite) lines.Add("own_loss_is_finite"u8, "false"u8);
        lines.Add("own_loss"u8, step.OwnLoss ?? double.NaN);
        lines.Add("own_samples"u8, step.OwnSamples);
        lines.Add("learning_rate"u8, step.LearningRate);
        if (step.GradientNorm is { } norm) lines.Add("gradient_norm"u8, norm);
        if (step.ConsensusDistance is { } distance) lines.Add("consensus_distance"u8, distance);
        if (step.UpdateStaleness is { } staleness) lines.Add("update_staleness"u8, staleness);
        if (step.TimesPlanned is { } times) lines.Add("times_planned"u8, times);
        if (entry.Evaluation is { } measured) lines.Add("test_loss"u8, measured.Loss);
        if (entry.Evaluation?.Accuracy is { } accuracy) lines.Add("test_accuracy"u8, accuracy);
        lines.Add("samples"u8, step.Samples);
        lines.Add("elapsed_seconds"u8, entry.Elapsed);
        lines.Add("compute_seconds"u8, step.ComputeTime);
        lines.Add("communication_seconds"u8, step.CommunicationTime);
        lines.Add("step_seconds"u8, step.Phases.Total);
        lines.Add("data_seconds"u8, step.Phases.Data);
        lines.Add("forward_seconds"u8, step.Phases.Forward);
        lines.Add("backward_seconds"u8, step.Phases.Backward);
        lines.Add("copy_seconds"u8, step.Phases.Copies);
        lines.Add("optimizer_seconds"u8, step.Phases.Optimizer);
        lines.Add("checkpoint_seconds"u8, step.Phases.Checkpoint);
        lines.Add("overlapped_seconds"u8, step.Phases.Overlapped);
        lines.Add("samples_per_second"u8, step.Samples / step.Phases.Total.TotalSeconds);
        if (bytesSent is not null) lines.Add("bytes_sent"u8, entry.BytesSent);
        lines.Add("cpu_seconds"u8, usage.Processor);
        lines.Add("core_wait_seconds"u8, usage.OfThread.CoreWait);
        lines.Add("kernel_seconds"u8, usage.OfThread.Kernel);
        lines.Add("page_faults"u8, usage.OfThread.PageFaults);
        lines.Add("gc_pause_seconds"u8, usage.GarbageCollection);
        lines.Add("rss_bytes"u8, usage.ResidentBytes);
        lines.Add("tensors"u8, entry.Tensors);
        lines.Add("threads"u8, usage.Threads);
        lines.Add("cores"u8, Environment.ProcessorCount);
        lines.End();
    }

    private readonly record struct Entry(
        StepInfo Step, EvaluationReport? Evaluation, TimeSpan Elapsed, long BytesSent, long Tensors, ProcessUsage Usage);

    /// <summary>The use that the process has made of the machine so far.</summary>
    /// <param name="Processor">On all cores.</param>
    /// <param name="GarbageCollection">How long all threads stood still for it.</param>
    /// <param name="OfThread">Of the one that trains.</param>
    /// <param name="Reader">That thread.</param>
    /// <param name="ResidentBytes">Of memory, now.</param>
    /// <param name="Threads">That compute, now.</param>
    private readonly record struct ProcessUsage(
        TimeSpan Processor, TimeSpan GarbageCollection, ThreadUsage OfThread, Thread Reader, long ResidentBytes, int Threads)
    {
        public static ProcessUsage Now() => new(
            Environment.CpuUsage.TotalTime, GC.GetTotalPauseDuration(), ThreadUsage.Now(), Thread.CurrentThread,
            Environment.WorkingSet, torch.get_num_threads());

        /// <summary>Returns it with the times and counts that have been added since then.</summary>
        public ProcessUsage Since(ProcessUsage then) => this with
        {
            Processor = Processor - then.Processor,
            GarbageCollection = GarbageCollection - then.GarbageCollection,
            // Each fit has a thread of its own, which begins at 0.
            OfThread = Reader == then.Reader ? OfThread.Since(then.OfThread) : OfThread,
        };
    }
}
