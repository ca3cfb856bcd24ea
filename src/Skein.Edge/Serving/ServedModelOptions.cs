using Microsoft.ML.OnnxRuntime;

namespace Skein.Edge;

/// <summary>The settings of a <see cref="ServedModel"/>.</summary>
public sealed record ServedModelOptions
{
    /// <summary>
    /// The time between checks of the file, from 1 millisecond to 1 day. Default 1 second. With <see cref="Timeout.InfiniteTimeSpan"/>,
    /// only <see cref="ServedModel.Reload"/> reads the file again.
    /// </summary>
    public TimeSpan CheckInterval { get; init; } = TimeSpan.FromSeconds(1);

    /// <summary>
    /// The most threads that one prediction uses, or 0 for one for each processor. Default 1, because requests already run in parallel.
    /// </summary>
    public int Threads { get; init; } = 1;

    /// <summary>Changes ONNX Runtime's options at each load, for example to add an execution provider. Default null: the CPU.</summary>
    public Action<SessionOptions>? ConfigureSession { get; init; }

    internal void Validate()
    {
        ArgumentOutOfRangeException.ThrowIfNegative(Threads);
        if (CheckInterval == Timeout.InfiniteTimeSpan) return;
        ArgumentOutOfRangeException.ThrowIfLessThan(CheckInterval, TimeSpan.FromMilliseconds(1));
        ArgumentOutOfRangeException.ThrowIfGreaterThan(CheckInterval, TimeSpan.FromDays(1));
    }
}
