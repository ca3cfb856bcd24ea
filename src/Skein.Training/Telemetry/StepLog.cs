using System.Diagnostics;
using Skein.Training.Telemetry;
using TorchSharp;

namespace Skein.Training;

/// <summary>
/// Writes a line of JSON about each step: what it was, what this rank spent the time on, and what the process took. Each line is there
/// when the step is over, whatever becomes of the process. <c>skein diagnose</c> reads the lines of all ranks,
/// <c>rank-N.metrics.jsonl</c> in a run's folder. For <see cref="Trainer{TBatch}.StepCompleted"/>; not thread-safe.
/// </summary>
/// <param name="stream">Gets each line in one piece; its owner disposes it.</param>
/// <param name="bytesSent">Returns how many bytes this rank has sent so far; null where that is not known.</param>
public sealed class StepLog(Stream stream, Func<long>? bytesSent = null)
{
    // Reading it takes as long as a short step.
    private static readonly long SystemInterval = Stopwatch.Frequency / 10;

    private readonly NumberLine line = new();
    private readonly SampledSteps sampled = new();
    private readonly long start = Stopwatch.GetTimestamp();
    private ProcessUsage before = ProcessUsage.Now();
    private long bytesBefore = bytesSent?.Invoke() ?? 0;
    private EvaluationReport? evaluation;

    /// <summary>Adds a step.</summary>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void Add(StepInfo step)
    {
        TimeSpan now = Stopwatch.GetElapsedTime(start);
        ProcessUsage usage = sampled.Next(SystemInterval) ? ProcessUsage.Now() : before.WithTimesOfNow();
        line.Add("step"u8, step.Step);
        line.Add("epoch"u8, step.Epoch);
        line.Add("loss"u8, step.Loss);
        if (!step.OwnLossIsFinite) line.Add("own_loss_is_finite"u8, "false"u8);
        line.Add("own_loss"u8, step.OwnLoss ?? double.NaN);
        line.Add("own_samples"u8, step.OwnSamples);
        line.Add("learning_rate"u8, step.LearningRate);
        if (step.GradientNorm is { } norm) line.Add("gradient_norm"u8, norm);
        if (step.ConsensusDistance is { } distance) line.Add("consensus_distance"u8, distance);
        if (step.UpdateStaleness is { } staleness) line.Add("update_staleness"u8, staleness);
        if (step.TimesPlanned is { } times) line.Add("times_planned"u8, times);
        if (evaluation is not null) line.Add("test_loss"u8, evaluation.Loss);
        if (evaluation?.Accuracy is { } accuracy) line.Add("test_accuracy"u8, accuracy);
        evaluation = null;
        line.Add("samples"u8, step.Samples);
        line.Add("elapsed_seconds"u8, now);
        line.Add("compute_seconds"u8, step.ComputeTime);
        line.Add("communication_seconds"u8, step.CommunicationTime);
        line.Add("step_seconds"u8, step.Phases.Total);
        line.Add("data_seconds"u8, step.Phases.Data);
        line.Add("forward_seconds"u8, step.Phases.Forward);
        line.Add("backward_seconds"u8, step.Phases.Backward);
        line.Add("copy_seconds"u8, step.Phases.Copies);
        line.Add("optimizer_seconds"u8, step.Phases.Optimizer);
        line.Add("checkpoint_seconds"u8, step.Phases.Checkpoint);
        line.Add("overlapped_seconds"u8, step.Phases.Overlapped);
        line.Add("samples_per_second"u8, step.Samples / step.Phases.Total.TotalSeconds);
        if (bytesSent is not null)
        {
            long bytes = bytesSent();
            line.Add("bytes_sent"u8, bytes - bytesBefore);
            bytesBefore = bytes;
        }

        line.Add("cpu_seconds"u8, usage.Processor - before.Processor);
        // Each fit has a thread of its own, which begins at 0.
        ThreadUsage thread = usage.Reader == before.Reader ? usage.OfThread.Since(before.OfThread) : usage.OfThread;
        line.Add("core_wait_seconds"u8, thread.CoreWait);
        line.Add("kernel_seconds"u8, thread.Kernel);
        line.Add("page_faults"u8, thread.PageFaults);
        line.Add("gc_pause_seconds"u8, usage.GarbageCollection - before.GarbageCollection);
        line.Add("rss_bytes"u8, usage.ResidentBytes);
        line.Add("tensors"u8, torch.Tensor.TotalCount);
        line.Add("threads"u8, usage.Threads);
        line.Add("cores"u8, Environment.ProcessorCount);
        line.WriteTo(stream);
        before = usage;
    }

    /// <summary>
    /// Lets the next step's line tell of an evaluation, which is of the same model as that step's loss. For
    /// <see cref="Trainer{TBatch}.EvaluationCompleted"/>.
    /// </summary>
    public void Add(EvaluationInfo measured)
    {
        ArgumentNullException.ThrowIfNull(measured);
        evaluation = measured.Report;
    }

    /// <summary>Adds a step that this rank has not finished, since the loss of its samples was no number.</summary>
    /// <param name="step">As <see cref="StepInfo.Step"/>.</param>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void AddUnfinished(long step)
    {
        line.Add("step"u8, step);
        line.Add("loss"u8, float.NaN);
        line.Add("own_loss_is_finite"u8, "false"u8);
        line.WriteTo(stream);
    }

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

        /// <summary>Returns it with what is quickly read anew.</summary>
        public ProcessUsage WithTimesOfNow() =>
            this with { Processor = Environment.CpuUsage.TotalTime, GarbageCollection = GC.GetTotalPauseDuration() };
    }
}
