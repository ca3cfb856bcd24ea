using System.Diagnostics;
using Skein.Training.Optimizers;
using TorchSharp;

namespace Skein.Training.Planning;

/// <summary>Times Muon's orthogonalization apart from the rest of its step, because it grows faster than the parameters.</summary>
internal sealed class OrthogonalizationTimer : IOrthogonalizer
{
    /// <summary>The duration in the last step.</summary>
    public double Seconds { get; private set; }

    /// <summary>The same for a <see cref="MatrixShape.Cost"/> of 1.</summary>
    public double UnitSeconds { get; private set; }

    public void Run(MatrixUpdate[] updates, MuonKernels kernels)
    {
        if (updates.Length == 0) return;
        long start = Stopwatch.GetTimestamp();
        foreach (MatrixUpdate update in updates) MatrixUpdate.SetResults([update], update.Parameter.new_empty(update.Shape.Length));
        MatrixShape[] shapes = Array.ConvertAll(updates, static update => update.Shape);
        MatrixThreads threads = kernels.PlanThreads(shapes, areOnCpu: updates[0].Parameter.device_type == DeviceType.CPU);
        threads.ForEach(shapes, index => updates[index].Orthogonalized!.view(-1).copy_(kernels.Orthogonalize([updates[index]])));
        Seconds = Stopwatch.GetElapsedTime(start).TotalSeconds;
        UnitSeconds = Seconds / updates.Sum(static update => (double)update.Shape.Cost);
    }
}
