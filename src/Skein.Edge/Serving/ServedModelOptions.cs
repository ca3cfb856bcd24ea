using Microsoft.ML.OnnxRuntime;

namespace Skein.Edge;

/// <summary>The settings of a <see cref="ServedModel"/>.</summary>
public sealed record ServedModelOptions
{
    private static readonly TimeSpan DefaultInterval = TimeSpan.FromSeconds(1);

    /// <summary>
    /// The time between checks of the file, from 1 millisecond to 1 day. Default 1 second. With <see cref="Timeout.InfiniteTimeSpan"/>,
    /// only <see cref="ServedModel.Reload"/> reads the file again.
    /// </summary>
    public TimeSpan CheckInterval { get; init; } = DefaultInterval;

    /// <summary>
    /// Whether the model starts empty if its file is missing or unusable, as in a service that exports its first model itself. It then logs
    /// a warning, and is unhealthy until a usable file appears. Default false: the host fails to start.
    /// </summary>
    public bool WaitForFile { get; init; }

    /// <summary>
    /// The most threads that one prediction uses, or 0 for one for each processor. Default 1, because requests already run in parallel.
    /// </summary>
    public int Threads { get; init; } = 1;

    /// <summary>Changes ONNX Runtime's options at each load, for example to add an execution provider. Default null: the CPU.</summary>
    public Action<SessionOptions>? ConfigureSession { get; init; }

    internal void Validate(bool hasFile)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(Threads);
        if (CheckInterval == Timeout.InfiniteTimeSpan) return;
        if (!hasFile && CheckInterval != DefaultInterval)
        {
            throw new ArgumentException("CheckInterval needs a model that follows a file: remove it, and call LoadAsync for each version");
        }

        ArgumentOutOfRangeException.ThrowIfLessThan(CheckInterval, TimeSpan.FromMilliseconds(1));
        ArgumentOutOfRangeException.ThrowIfGreaterThan(CheckInterval, TimeSpan.FromDays(1));
    }
}
