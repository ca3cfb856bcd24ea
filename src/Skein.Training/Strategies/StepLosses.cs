using Skein.Training.LibTorch.Cuda;
using Skein.Training.Losses;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// The losses of this rank's micro-batches in one step. Those on a GPU stay there until the passes are enqueued, because reading each at
/// once would make the host wait for every micro-batch.
/// </summary>
/// <param name="lossRead">Called with each micro-batch's loss once the host has read it; or null.</param>
internal sealed class StepLosses(Action<double>? lossRead) : IDisposable
{
    private readonly List<(LossTerm Term, double Factor, double Weight)> unread = [];
    private Download? download;
    private double lossSum;
    private double weightSum;

    /// <summary>Whether all losses that were read are finite.</summary>
    public bool AreFinite { get; private set; } = true;

    /// <summary>The mean of the losses that were read, by their weights; null without any.</summary>
    public double? Mean => weightSum > 0 ? lossSum / weightSum : null;

    /// <summary>Reads a loss now, and returns it.</summary>
    /// <exception cref="InvalidOperationException">The loss is a mean, and all its labels are ignored.</exception>
    public double Add(LossTerm term, double weight) => Record(term, term.Loss.ReadNumber(), weight);

    /// <summary>Keeps a loss on its GPU. <see cref="Read"/> multiplies it by <paramref name="factor"/>.</summary>
    public void AddUnread(LossTerm term, double factor, double weight) => unread.Add((term.Keep(), factor, weight));

    /// <summary>Starts to copy the unread losses to the host, without waiting.</summary>
    public void BeginDownload()
    {
        if (unread.Count == 0) return;
        using Tensor losses = StackUnread();
        download = new Download(losses);
    }

    /// <summary>Returns the sum of the unread losses, each times its factor. The host waits once, unless they have arrived.</summary>
    /// <exception cref="InvalidOperationException">A loss is a mean, and all its labels are ignored.</exception>
    public double Read()
    {
        if (unread.Count == 0) return 0;
        using DisposeScope scope = NewDisposeScope();
        double[] values = download?.Read() ?? StackUnread().cpu().to(float64).ToArray<double>();
        double sum = unread.Zip(values, (part, value) => part.Factor * Record(part.Term, value, part.Weight)).Sum();
        Dispose();
        return sum;
    }

    /// <summary>Returns the same sum as one float32 on their GPU, without reading them.</summary>
    public Tensor SumOnDevice(Device gpu)
    {
        if (unread.Count == 0) return zeros(1, float32, gpu);
        using DisposeScope scope = NewDisposeScope();
        Tensor factors = PinnedMemory.Upload(tensor(unread.ConvertAll(static part => part.Factor), float64, CPU), gpu);
        return factors.mul_(StackUnread().flatten()).sum([0], keepdim: true).to(float32).MoveToOuterDisposeScope();
    }

    /// <summary>Frees the unread losses.</summary>
    public void Dispose()
    {
        foreach ((LossTerm term, _, _) in unread)
        {
            term.Loss.Dispose();
            term.Labels?.Dispose();
        }

        unread.Clear();
        download?.Dispose();
        download = null;
    }

    private Tensor StackUnread() => stack(unread.Select(static part => part.Term.Loss));

    private double Record(LossTerm term, double value, double weight)
    {
        term.CheckLabels(value);
        lossRead?.Invoke(value);
        AreFinite &= double.IsFinite(value);
        lossSum += term.Weight is null ? value * weight : value;
        weightSum += weight;
        return value;
    }
}
