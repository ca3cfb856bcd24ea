using System.Numerics.Tensors;
using Skein.Federated.Clients.Batched;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using TorchSharp;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated.Clients;

/// <summary>Local training with DP-SGD.</summary>
internal sealed partial class ClientModel
{
    // Bounds the memory of a large group's backward pass.
    private const int MaxRowsInPass = 64;

    private BatchedClipping? batched;

    /// <summary>
    /// Whether DP-SGD uses <see cref="BatchedClipping"/>. Set it only if the loss is a mean of the rows' own losses. It stays false for a
    /// model that needs a pass for each unit.
    /// </summary>
    public bool ClipsInBatches
    {
        get => batched is not null;
        set => batched = value ? BatchedClipping.TryCreate(model, parameters, loss) : null;
    }

    /// <summary>Runs a client's local training like <see cref="Train"/>, with Poisson sampling, per-sample clipping and noise.</summary>
    /// <param name="client">The client's number.</param>
    /// <param name="begin">The initial parameters.</param>
    /// <param name="global">The global parameters, for the strategy.</param>
    /// <param name="data">The data set.</param>
    /// <param name="samples">The indices of the client's samples.</param>
    /// <param name="groups">The group of each sample of the data set, which is then sampled and clipped as a whole; or null.</param>
    /// <param name="plan">The optimizer and its learning rate.</param>
    /// <param name="strategy">Adjusts the gradients.</param>
    /// <param name="round">The number of steps, and the sampling rate and noise of each.</param>
    /// <param name="batchSize">
    /// The public number by which each step's sum is divided. With the client's own count, the size of the noise would reveal that count.
    /// </param>
    /// <param name="random">The source of sampling and noise; null for the system's cryptographic generator.</param>
    /// <param name="cancellationToken">Stops the training after the current step.</param>
    /// <returns>As <see cref="Train"/> does.</returns>
    public (ClientUpdate Update, double Loss, long Seen) TrainPrivately(
        int client, ReadOnlySpan<float> begin, ReadOnlySpan<float> global, Dataset<(Tensor Features, Tensor Labels)> data,
        IReadOnlyList<int> samples, int[]? groups, LocalTraining plan, FederatedStrategy strategy, RoundPrivacy round, double batchSize,
        RandomBytes? random, CancellationToken cancellationToken)
    {
        var source = new RandomSource(random);
        var noise = new GaussianNoise(random);
        float[] sum = new float[Length];
        GradientTerm? term = strategy.TermOf(client);
        long[][] units = ListUnits(samples, groups);
        List<long[]> drawn = [];
        double losses = 0;
        long seen = 0;
        Write(begin);
        using optim.Optimizer optimizer = NewOptimizer(plan);
        buffers.EnterTraining();
        for (int taken = 0; taken < round.Steps; taken++)
        {
            cancellationToken.ThrowIfCancellationRequested();
            drawn.Clear();
            foreach (long[] unit in units)
            {
                if (!source.NextIsBelow(round.SamplingRate)) continue;
                drawn.Add(unit);
                seen += unit.Length;
            }

            losses += SumClipped(sum, data, drawn, round.Clip);
            noise.AddTo(sum, round.NoiseMultiplier * round.Clip);
            TensorPrimitives.Multiply(sum, (float)(1 / batchSize), gradient);
            AdjustGradients(client, global, term, strategy);
            using DisposeScope scope = NewDisposeScope();
            if (plan.MaxGradientNorm is { } norm) nn.utils.clip_grad_norm_(parameters, norm);
            optimizer.step();
            Advanced?.Invoke(1.0 / round.Steps);
        }

        Clipping.ToSumRange(ChangeSince(begin));
        return (new ClientUpdate(client, samples.Count, (int)round.Steps, plan.LearningRate, local), losses, seen);
    }

    /// <summary>Computes the sum of the units' clipped gradients, and returns the total loss of their samples.</summary>
    public double SumClipped(Span<float> sum, Dataset<(Tensor Features, Tensor Labels)> data, List<long[]> units, double clip)
    {
        sum.Clear();
        List<long[]> alone = batched is null ? units : [];
        double losses = batched?.AddTo(sum, data, units, clip, rest: alone) ?? 0;
        foreach (long[] unit in alone)
        {
            losses += ComputeGradient(data, unit);
            Clipping.ToNormOrZero(gradient, clip);
            TensorPrimitives.Add(sum, gradient, sum);
        }

        return losses;
    }

    private static long[][] ListUnits(IReadOnlyList<int> samples, int[]? groups)
    {
        IEnumerable<long> rows = samples.Select(static sample => (long)sample);
        if (groups is null) return [.. rows.Select(static row => (long[])[row])];
        return [.. rows.GroupBy(row => groups[row]).Select(static group => group.ToArray())];
    }

    /// <summary>Leaves the gradient of some samples' mean loss in <see cref="gradient"/>, and returns the sum of their losses.</summary>
    private double ComputeGradient(Dataset<(Tensor Features, Tensor Labels)> data, long[] samples)
    {
        using DisposeScope scope = NewDisposeScope();
        model.zero_grad();
        double losses = 0;
        foreach (long[] batch in samples.Chunk(MaxRowsInPass))
        {
            using DisposeScope pass = NewDisposeScope();
            (Tensor features, Tensor labels) = data.Gather(batch, CPU);
            Tensor mean = loss(model.call(features), labels);
            Tensor share = batch.Length == samples.Length ? mean : mean * ((double)batch.Length / samples.Length);
            share.backward();
            losses += batch.Length * mean.ReadNumber();
        }

        ReadGradients();
        return losses;
    }
}
