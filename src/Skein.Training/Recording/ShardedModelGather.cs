using Skein.Collectives.Rendezvous;
using static TorchSharp.torch;

namespace Skein.Training.Recording;

/// <summary>
/// Gathers a sharded model at the end of a fit, for the rank that records the run. Gathering is a collective, so this callback stands in
/// for the <see cref="ProgramRecorder"/> on launched ranks that have no run directory.
/// </summary>
internal sealed class ShardedModelGather : ITrainerCallback
{
    /// <summary>Returns the callback of a rank without a run directory; null if the fit needs none.</summary>
    public static ShardedModelGather? For(FitContext fit) => fit.Strategy.ShardsParameters && LauncherEnvironment.HasRank() ? new() : null;

    /// <summary>Gathers the model if it is sharded and any rank saves it. Collective.</summary>
    /// <param name="fit">The fit that has ended.</param>
    /// <param name="report">Its report. A cancelled fit saves no model.</param>
    /// <param name="save">Receives the tensors, and may stop early; null on the other ranks.</param>
    public static void Run(FitContext fit, TrainingReport report, Action<IEnumerable<(string Name, Tensor Value)>>? save)
    {
        if (!fit.Strategy.ShardsParameters || report.End == FitEnd.Cancellation) return;
        if (!ValueCollectives.AllGather(fit.Strategy.Others.Groups, save is not null).Values.Contains(true)) return;
        using IEnumerator<(string Name, Tensor Value)> state = fit.Strategy.FullState(fit.Model).GetEnumerator();
        save?.Invoke(Remaining());
        // The other ranks gather every tensor, even if this one could not write the file.
        while (state.MoveNext()) { }

        IEnumerable<(string Name, Tensor Value)> Remaining()
        {
            while (state.MoveNext()) yield return state.Current;
        }
    }

    public void OnFitEnd(FitContext fit, TrainingReport report) => Run(fit, report, null);
}
