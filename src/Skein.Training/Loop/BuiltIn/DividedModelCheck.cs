using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Finds callbacks that compute with parameters of which this rank has no values. Under ZeRO stage 3 these read as NaN, which would
/// otherwise reach the extra state and the checkpoints unnoticed.
/// </summary>
internal sealed class DividedModelCheck : ITrainerCallback
{
    private const string Remedy = "this rank holds only a part of the model, so read its parameters through Strategy.FullParameters, "
        + "modify them inside a ShardedDataParallel.GatherParameters() scope, or average them with ExponentialMovingAverage";

    // Those that the program itself has set to NaN.
    private string[] initial = [];
    private bool hasDiverged;

    /// <summary>Returns the error for a callback in which LibTorch has refused an operation.</summary>
    public static InvalidOperationException Explain(Exception cause) =>
        new($"a callback failed after a step ({cause.Message.Split('\n')[0]}): {Remedy}", cause);

    public void OnFitStart(FitContext fit) => initial = FindNaN(fit);

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        hasDiverged |= !float.IsFinite(info.Loss);
        // Each check reads all of the state.
        if (long.IsPow2(fit.Steps)) Check(fit);
    }

    public void OnFitEnd(FitContext fit, TrainingReport report) => Check(fit);

    private static string[] FindNaN(FitContext fit)
    {
        var found = new List<string>();
        foreach (StateTensor part in fit.ExtraState.State())
        {
            using var scope = NewDisposeScope();
            using Tensor value = part.Value;
            // A registered number may be NaN on purpose.
            if (part.Restored is null && value.isnan().any().item<bool>()) found.Add(part.Parameter);
        }

        return [.. found];
    }

    private void Check(FitContext fit)
    {
        if (hasDiverged || FindNaN(fit).Except(initial).FirstOrDefault() is not { } name) return;
        throw new InvalidOperationException($"the extra state '{name}' has become NaN, as sharded parameters are when read: {Remedy}");
    }
}
