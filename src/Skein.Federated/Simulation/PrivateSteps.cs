using System.Numerics.Tensors;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.Noise;
using Skein.Training.Data;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated;

/// <summary>Local training with DP-SGD.</summary>
internal sealed partial class ClientModel
{
    /// <summary>Does a client's part in a round as <see cref="Train"/> does, with samples that are drawn and noise on each step.</summary>
    /// <param name="client">The client.</param>
    /// <param name="begin">The model that it begins with.</param>
    /// <param name="global">The global model, for the strategy.</param>
    /// <param name="data">The data of all clients.</param>
    /// <param name="samples">The client's own.</param>
    /// <param name="learningRate">The size of a step.</param>
    /// <param name="strategy">Changes its gradients.</param>
    /// <param name="round">What is drawn and added in each step, and how many there are.</param>
    /// <param name="batchSize">
    /// The public number by which each step's sum is divided. With the client's own count, the size of the noise would reveal that count.
    /// </param>
    /// <param name="random">What samples are drawn and noise is made by; null for the system's cryptographic generator.</param>
    /// <param name="cancellationToken">Ends it after a step.</param>
    /// <returns>As <see cref="Train"/> does.</returns>
    public (ClientUpdate Update, double Loss, long Seen) TrainPrivately(
        int client, ReadOnlySpan<float> begin, ReadOnlySpan<float> global, Dataset<(Tensor Features, Tensor Labels)> data,
        IReadOnlyList<int> samples, double learningRate, FederatedStrategy strategy, RoundPrivacy round, double batchSize,
        RandomBytes? random, CancellationToken cancellationToken)
    {
        var source = new RandomSource(random);
        var noise = new GaussianNoise(source.Fill);
        float[] sum = new float[Length];
        GradientTerm? term = strategy.TermOf(client);
        double losses = 0;
        int drawn = 0;
        begin.CopyTo(local);
        Write(local);
        buffers.EnterTraining();
        for (int step = 0; step < round.Steps; step++)
        {
            cancellationToken.ThrowIfCancellationRequested();
            sum.AsSpan().Clear();
            foreach (int sample in samples)
            {
                if (!source.NextIsBelow(round.SamplingRate)) continue;
                losses += ComputeGradient(data, [sample]);
                drawn++;
                Clipping.ToNormOrZero(gradient, round.Clip);
                TensorPrimitives.Add(sum, gradient, sum);
            }

            noise.AddTo(sum, round.NoiseMultiplier * round.Clip);
            TensorPrimitives.Multiply(sum, (float)(1 / batchSize), gradient);
            term?.AddTo(gradient, local, global);
            strategy.AdjustGradient(client, gradient, local, global);
            TensorPrimitives.MultiplyAdd(gradient, -(float)learningRate, local, local);
            Write(local);
        }

        buffers.CheckUnchanged();
        TensorPrimitives.Subtract(local, begin, local);
        Clipping.ToSumRange(local);
        return (new ClientUpdate(client, samples.Count, (int)round.Steps, learningRate, local), losses, drawn);
    }
}
