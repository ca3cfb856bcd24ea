using System.Buffers;
using System.Diagnostics;
using System.Globalization;
using System.Text.Json;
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

    private readonly ArrayBufferWriter<byte> line = new(1024);
    private readonly SampledSteps sampled = new();
    private readonly long start = Stopwatch.GetTimestamp();
    private ProcessUsage before = ProcessUsage.Now();
    private long bytesBefore = bytesSent?.Invoke() ?? 0;

    /// <summary>Adds a step.</summary>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void Add(StepInfo step)
    {
        TimeSpan now = Stopwatch.GetElapsedTime(start);
        ProcessUsage usage = ProcessUsage.Now(sampled.Next(SystemInterval) ? null : before);
        line.ResetWrittenCount();
        using (var json = new Utf8JsonWriter(line))
        {
            json.WriteStartObject();
            json.WriteNumber("step"u8, step.Step);
            json.WriteNumber("epoch"u8, step.Epoch);
            Write(json, "loss"u8, step.Loss);
            if (!step.OwnLossIsFinite) json.WriteBoolean("own_loss_is_finite"u8, false);
            Write(json, "own_loss"u8, step.OwnLoss);
            json.WriteNumber("own_samples"u8, step.OwnSamples);
            Write(json, "learning_rate"u8, step.LearningRate);
            if (step.GradientNorm is { } norm) Write(json, "gradient_norm"u8, norm);
            if (step.ConsensusDistance is { } distance) Write(json, "consensus_distance"u8, distance);
            if (step.UpdateStaleness is { } staleness) json.WriteNumber("update_staleness"u8, staleness);
            json.WriteNumber("samples"u8, step.Samples);
            Write(json, "elapsed_seconds"u8, now);
            Write(json, "compute_seconds"u8, step.ComputeTime);
            Write(json, "communication_seconds"u8, step.CommunicationTime);
            Write(json, "step_seconds"u8, step.Phases.Total);
            Write(json, "data_seconds"u8, step.Phases.Data);
            Write(json, "forward_seconds"u8, step.Phases.Forward);
            Write(json, "backward_seconds"u8, step.Phases.Backward);
            Write(json, "optimizer_seconds"u8, step.Phases.Optimizer);
            Write(json, "checkpoint_seconds"u8, step.Phases.Checkpoint);
            Write(json, "overlapped_seconds"u8, step.Phases.Overlapped);
            Write(json, "samples_per_second"u8, step.Samples / step.Phases.Total.TotalSeconds);
            if (bytesSent is not null)
            {
                long bytes = bytesSent();
                json.WriteNumber("bytes_sent"u8, bytes - bytesBefore);
                bytesBefore = bytes;
            }

            Write(json, "cpu_seconds"u8, usage.Processor - before.Processor);
            // Each fit has a thread of its own, which begins at 0.
            Write(json, "core_wait_seconds"u8, usage.CoreWait < before.CoreWait ? usage.CoreWait : usage.CoreWait - before.CoreWait);
            Write(json, "gc_pause_seconds"u8, usage.GarbageCollection - before.GarbageCollection);
            json.WriteNumber("rss_bytes"u8, usage.ResidentBytes);
            json.WriteNumber("tensors"u8, torch.Tensor.TotalCount);
            json.WriteNumber("threads"u8, torch.get_num_threads());
            json.WriteNumber("cores"u8, Environment.ProcessorCount);
            json.WriteEndObject();
        }

        Write();
        before = usage;
    }

    /// <summary>Adds a step that this rank has not finished, since the loss of its samples was no number.</summary>
    /// <param name="step">As <see cref="StepInfo.Step"/>.</param>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void AddUnfinished(long step)
    {
        line.ResetWrittenCount();
        using (var json = new Utf8JsonWriter(line))
        {
            json.WriteStartObject();
            json.WriteNumber("step"u8, step);
            json.WriteNull("loss"u8);
            json.WriteBoolean("own_loss_is_finite"u8, false);
            json.WriteEndObject();
        }

        Write();
    }

    private void Write()
    {
        line.Write("\n"u8);
        stream.Write(line.WrittenSpan);
        stream.Flush();
    }

    private static void Write(Utf8JsonWriter json, ReadOnlySpan<byte> name, TimeSpan time) => json.WriteNumber(name, time.TotalSeconds);

    // As a single it has its own, fewer digits.
    private static void Write(Utf8JsonWriter json, ReadOnlySpan<byte> name, float value)
    {
        if (float.IsFinite(value)) json.WriteNumber(name, value);
        else json.WriteNull(name);
    }

    private static void Write(Utf8JsonWriter json, ReadOnlySpan<byte> name, double? value)
    {
        if (value is { } number && double.IsFinite(number)) json.WriteNumber(name, number);
        else json.WriteNull(name);
    }

    /// <summary>The processor time that the process has taken so far, and that of garbage collection.</summary>
    /// <param name="Processor">On all cores.</param>
    /// <param name="GarbageCollection">How long all threads stood still for it.</param>
    /// <param name="CoreWait">How long the calling thread could have run, but had no core; 0 where the system does not tell (Linux
    /// does).</param>
    /// <param name="ResidentBytes">Of memory, now.</param>
    private readonly record struct ProcessUsage(TimeSpan Processor, TimeSpan GarbageCollection, TimeSpan CoreWait, long ResidentBytes)
    {
        public static ProcessUsage Now(ProcessUsage? known = null) => new(
            Environment.CpuUsage.TotalTime, GC.GetTotalPauseDuration(),
            known?.CoreWait ?? ReadCoreWait(), known?.ResidentBytes ?? Environment.WorkingSet);

        private static TimeSpan ReadCoreWait()
        {
            try
            {
                string[] fields = File.ReadAllText("/proc/thread-self/schedstat").Split(' ');
                return new TimeSpan(long.Parse(fields[1], CultureInfo.InvariantCulture) / TimeSpan.NanosecondsPerTick);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                return TimeSpan.Zero;
            }
        }
    }
}
