using Skein.Training.Optimizers;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The gradient reduction for a backward pass that the program runs itself, as under PyTorch's DDP. Autograd's hooks report each gradient
/// and the end of the pass. The result is the weighted mean of whatever the ranks' parameters hold. Gradients of earlier passes are
/// already equal on all ranks, so that mean leaves them as they are, and they accumulate as in one process.
/// The same hooks serve the strategy's own steps, for a model that a <see cref="BackwardObserver"/> cannot follow.
/// </content>
public sealed partial class DataParallel
{
    private readonly Dictionary<Tensor, int> bucketOfParameter = new(ModelParameters.Identity);
    private Parameter[][] parametersOfBucket = [];
    private Parameter[] unbucketed = [];

    // Not null if the strategy's own steps use gradient hooks instead of the observer.
    private AutogradHooks? gradientHooks;

    // For each bucket, the number of its gradients that the running pass has yet to compute.
    private int[] missingGradients = [];

    // The factor of this rank's gradients in the running pass.
    private double gradientWeight = 1;

    // Whether a pass of the program has been reduced since the last step, so that the next one may add to its gradients.
    private bool hasReducedInStep;

    /// <summary>Begins the reduction of a backward pass that the program runs.</summary>
    /// <param name="weight">This rank's fraction of the global batch, times the world size.</param>
    /// <param name="autocastType">The type of the loop's mixed precision; null without it.</param>
    internal void BeginReduction(double weight, ScalarType? autocastType)
    {
        // Rounding the accumulated sum after every pass would drown the later passes' gradients.
        ChooseWireType(hasReducedInStep ? null : autocastType, completedSteps: 0);
        hasReducedInStep = true;
        gradientWeight = weight;
        localNorm = null;
        ResetMissingGradients();
        // Its hooks would only slow down the forward passes.
        observer?.Dispose();
        observer = null;
    }

    /// <summary>Starts the all-reduces that a parameter's gradient completes. Call it at most once per parameter. Collective.</summary>
    internal void ReportGradient(Parameter parameter)
    {
        if (!sendsDuringBackward || !bucketOfParameter.TryGetValue(parameter, out int bucket)) return;
        missingGradients[bucket]--;
        if (DifferentiableCollectives.AwaitsBackward) return;
        using IDisposable noGradient = no_grad();
        while (startedBuckets < buckets.Count - 1 && missingGradients[startedBuckets] == 0) StartNextBucket(inBackground: true);
    }

    /// <summary>Like <see cref="ReportGradient"/>, but in the passes of the strategy's own step. Never throws.</summary>
    internal void ReportStepGradient(Parameter parameter)
    {
        // A pass that records a graph, or that computes a chunk of the loss, is followed by the one that completes the gradients.
        if (gradientHooks is null || !MayStartBuckets || is_grad_enabled() || ChunkedCrossEntropy.IsRunning) return;
        try
        {
            ReportGradient(parameter);
        }
        catch (Exception error)
        {
            backwardFailure = error;
        }
    }

    /// <summary>Gives every parameter the gradient of the global batch, once the backward pass has ended. Collective.</summary>
    internal void EndReduction()
    {
        try
        {
            if (!KeepsSparseGradients) DenseGradients.Make(unbucketed);
            Gradients.Scale(unbucketed, gradientWeight);
            AllReduceGradients(step: null, local: default);
        }
        finally
        {
            gradientWeight = 1;
        }
    }

    /// <summary>Hooks the parameters of a model with opaque modules, such as a <c>TransformerEncoder</c> or an <c>LSTM</c>.</summary>
    private bool TryHookGradients(nn.Module model)
    {
        nn.Module[] modules = [.. ModuleTree.All(model)];
        // Recomputed layers and pipelines run several backward passes, so a parameter's first gradient need not be its last.
        bool hasSeveralPasses = IsInnerStrategy || Array.Exists(modules, ActivationCheckpointing.Recomputes);
        if (hasSeveralPasses || !Array.Exists(modules, BackwardObserver.IsOpaque) || !AutogradHooks.Probe.Passes) return false;

        gradientHooks = new AutogradHooks(onPassEnd: static () => { });
        foreach (Parameter parameter in parametersOfBucket.SelectMany(static bucket => bucket))
        {
            // A DistributedLoop needs its own hooks, which pass the gradients on.
            if (!AutogradHooks.IsHooked(parameter)) gradientHooks.Add(parameter, () => ReportStepGradient(parameter));
        }

        return true;
    }

    private void ResetMissingGradients()
    {
        for (int i = 0; i < missingGradients.Length; i++) missingGradients[i] = parametersOfBucket[i].Length;
    }

    private void IndexBuckets(nn.Module model)
    {
        parametersOfBucket = [.. buckets.Select(static bucket => bucket.Parameters.Select(static entry => entry.Parameter).ToArray())];
        missingGradients = new int[buckets.Count];
        ResetMissingGradients();
        bucketOfParameter.Clear();
        foreach ((int bucket, Parameter[] parameters) in parametersOfBucket.Index())
        {
            foreach (Parameter parameter in parameters) bucketOfParameter[parameter] = bucket;
        }

        unbucketed = Array.FindAll(ModelParameters.Trainable(model), parameter => !bucketOfParameter.ContainsKey(parameter));
    }
}
