using System.Collections.Frozen;
using Skein.Core.Runs;
using Skein.Training.Reports;
using TorchSharp;

namespace Skein.Training.Telemetry;

/// <summary>Everything that the metrics file records about one step.</summary>
/// <param name="Step">The trainer's account of the step.</param>
/// <param name="Evaluation">The evaluation that preceded the step, if any.</param>
/// <param name="Elapsed">The time from the log's creation to the end of the step.</param>
/// <param name="BytesSent">The bytes that this rank sent during the step; null if unknown.</param>
/// <param name="Tensors">The number of live tensors.</param>
/// <param name="Usage">The resources used during the step.</param>
internal readonly record struct StepFields(
    StepInfo Step, EvaluationReport? Evaluation, TimeSpan Elapsed, long? BytesSent, long Tensors, ProcessUsage Usage)
{
    private static readonly FrozenSet<string> Standard =
    [
        "epoch", "loss", "own_loss", "own_samples", "learning_rate", "gradient_norm", "consensus_distance", "update_staleness",
        "times_planned", "samples", "elapsed_seconds", "compute_seconds", "communication_seconds", "step_seconds", "data_seconds",
        "forward_seconds", "backward_seconds", "copy_seconds", "optimizer_seconds", "checkpoint_seconds", "overlapped_seconds",
        "samples_per_second", "bytes_sent", "cpu_seconds", "core_wait_seconds", "kernel_seconds", "page_faults", "gc_pause_seconds",
        "rss_bytes", "tensors", "threads", "cores", "own_gradient_norm", "own_gradient_loss", "model_part", "replaces_from",
    ];

    /// <summary>Returns whether every line may have this field, as opposed to evaluations and custom metrics.</summary>
    public static bool IsStandard(string name) => Standard.Contains(name);

    /// <summary>Returns an evaluation's loss, accuracy and custom metrics, under distinct names.</summary>
    public static IEnumerable<(string Name, double Value)> Of(EvaluationReport report)
    {
        yield return ("loss", report.Loss);
        if (report.Accuracy is { } accuracy) yield return ("accuracy", accuracy);
        foreach ((string name, double value) in report.Metrics)
        {
            yield return (name == "loss" || (name == "accuracy" && report.Accuracy is not null) ? $"custom_{name}" : name, value);
        }
    }

    public void AddTo(StepWindow window)
    {
        (StepInfo step, ProcessUsage usage) = (Step, Usage);
        window.AddStep(step.Step, step.OwnLossIsFinite);
        if (step.ReplacesFrom is { } replaced) window.Add("replaces_from", replaced, FieldKind.LastCount);
        window.Add("epoch", step.Epoch, FieldKind.LastCount);
        if (!step.LacksLoss)
        {
            window.Add("loss", step.Loss, FieldKind.Single);
            window.Add("own_loss", step.OwnLoss ?? double.NaN);
        }

        window.Add("own_samples", step.OwnSamples, FieldKind.Count);
        window.Add("learning_rate", step.LearningRate);
        if (step.GradientNorm is { } norm) window.Add("gradient_norm", norm);
        if (step.LocalGradient is { } local) AddGradient(window, local);
        if (step.ConsensusDistance is { } distance) window.Add("consensus_distance", distance);
        if (step.UpdateStaleness is { } staleness) window.Add("update_staleness", staleness, FieldKind.Count);
        if (step.TimesPlanned is { } times) window.Add("times_planned", times);
        AddEvaluationAndCustom(window);
        window.Add("samples", step.Samples, FieldKind.Count);
        window.Add("elapsed_seconds", Elapsed.TotalSeconds, FieldKind.LastSeconds);
        window.Add("compute_seconds", step.ComputeTime);
        window.Add("communication_seconds", step.CommunicationTime);
        window.Add("step_seconds", step.Phases.Total);
        window.Add("data_seconds", step.Phases.Data);
        window.Add("forward_seconds", step.Phases.Forward);
        window.Add("backward_seconds", step.Phases.Backward);
        window.Add("copy_seconds", step.Phases.Copies);
        window.Add("optimizer_seconds", step.Phases.Optimizer);
        window.Add("checkpoint_seconds", step.Phases.Checkpoint);
        window.Add("overlapped_seconds", step.Phases.Overlapped);
        double seconds = step.Phases.Total.TotalSeconds;
        window.Add("samples_per_second", step.Samples / seconds, weight: seconds);
        if (BytesSent is { } bytes) window.Add("bytes_sent", bytes, FieldKind.Count);
        window.Add("cpu_seconds", usage.Processor);
        window.Add("core_wait_seconds", usage.OfThread.CoreWait);
        window.Add("kernel_seconds", usage.OfThread.Kernel);
        window.Add("page_faults", usage.OfThread.PageFaults, FieldKind.Count);
        window.Add("gc_pause_seconds", usage.GarbageCollection);
        window.Add("rss_bytes", usage.ResidentBytes, FieldKind.LastCount);
        window.Add("tensors", Tensors, FieldKind.LastCount);
        window.Add("threads", usage.Threads, FieldKind.LastCount);
        window.Add("cores", Environment.ProcessorCount, FieldKind.LastCount);
    }

    private static void AddGradient(StepWindow window, LocalGradient local)
    {
        window.Add("own_gradient_norm", local.Norm, FieldKind.Single);
        window.Add("own_gradient_loss", local.Loss, FieldKind.Single);
        if (local.ModelPart > 0) window.Add("model_part", local.ModelPart, FieldKind.LastCount);
    }

    private void AddEvaluationAndCustom(StepWindow window)
    {
        if (Evaluation is { } measured)
        {
            foreach ((string name, double value) in Of(measured)) window.Add($"test_{name}", value, FieldKind.Evaluation);
        }

        if (Step.Metrics.Count == 0) return;
        foreach ((string name, double value) in Step.Metrics)
        {
            window.Add(IsStandard(name) || MetricParser.IsReserved(name) ? $"custom_{name}" : name, value);
        }
    }
}

/// <summary>The resources that the process has used.</summary>
/// <param name="Processor">CPU time on all cores.</param>
/// <param name="GarbageCollection">The time for which garbage collection paused all threads.</param>
/// <param name="OfThread">The counters of the training thread.</param>
/// <param name="Reader">That thread.</param>
/// <param name="ResidentBytes">The current resident memory.</param>
/// <param name="Threads">The current number of compute threads.</param>
internal readonly record struct ProcessUsage(
    TimeSpan Processor, TimeSpan GarbageCollection, ThreadUsage OfThread, Thread Reader, long ResidentBytes, int Threads)
{
    public static ProcessUsage Now() => new(
        Environment.CpuUsage.TotalTime, GC.GetTotalPauseDuration(), ThreadUsage.Now(), Thread.CurrentThread,
        Environment.WorkingSet, torch.get_num_threads());

    /// <summary>Returns the times and counts that have accumulated since an earlier reading.</summary>
    public ProcessUsage Since(ProcessUsage then) => this with
    {
        Processor = Processor - then.Processor,
        GarbageCollection = GarbageCollection - then.GarbageCollection,
        // Each fit has its own thread, whose counters start at 0.
        OfThread = Reader == then.Reader ? OfThread.Since(then.OfThread) : OfThread,
    };
}
