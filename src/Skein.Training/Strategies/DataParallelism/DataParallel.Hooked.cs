using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The gradient reduction for a backward pass that the program runs itself, as under PyTorch's DDP. Autograd's hooks report each gradient
/// and the end of the pass. The result is the weighted mean of whatever the ranks' parameters hold. Gradients of earlier passes are
/// already equal on all ranks, so that mean leaves them as they are, and they accumulate as in one process.
/// </content>
public sealed partial class DataParallel
{
    private readonly Dictionary<Tensor, int> bucketOfParameter = new(ModelParameters.Identity);
    private Parameter[][] parametersOfBucket = [];
    private Parameter[] unbucketed = [];

    // For each bucket, the number of its gradients that the running pass has yet to compute.
    private int[] missingGradients = [];

    // The factor of this rank's gradients in the running pass.
    private double gradientWeight = 1;

    /// <summary>Begins the reduction of a backward pass that the program runs.</summary>
    /// <param name="weight">This rank's fraction of the global batch, times the world size.</param>
    internal void BeginReduction(double weight)
    {
        gradientWeight = weight;
        localNorm = null;
        for (int i = 0; i < missingGradients.Length; i++) missingGradients[i] = parametersOfBucket[i].Length;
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

    private void IndexBuckets(nn.Module model)
    {
        parametersOfBucket = [.. buckets.Select(static bucket => bucket.Parameters.Select(static entry => entry.Parameter).ToArray())];
        missingGradients = new int[buckets.Count];
        bucketOfParameter.Clear();
        foreach ((int bucket, Parameter[] parameters) in parametersOfBucket.Index())
        {
            foreach (Parameter parameter in parameters) bucketOfParameter[parameter] = bucket;
        }

        unbucketed = Array.FindAll(ModelParameters.Trainable(model), parameter => !bucketOfParameter.ContainsKey(parameter));
    }
}
