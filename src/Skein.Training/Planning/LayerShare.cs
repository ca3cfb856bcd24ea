using Skein.Training.Backends;

namespace Skein.Training.Planning;

/// <summary>One rank's share of a layer that a tensor group divides, for one micro-batch. Some costs are divided, others are not.</summary>
/// <param name="Layer">The whole of it.</param>
/// <param name="Samples">In the micro-batch.</param>
/// <param name="Ranks">That divide the layer.</param>
internal readonly record struct LayerShare(LayerProfile Layer, double Samples, int Ranks)
{
    /// <summary>Whether the layer keeps only its output, and runs again in the backward pass.</summary>
    public bool IsRecomputed { get; init; }

    public double Forward => Layer.Forward.At(Samples) * TimePart;

    public double Backward => (Layer.Backward.At(Samples) * TimePart) + (IsRecomputed ? Forward : 0);

    public double Saved => Activations - Discarded;

    public double ForwardPeak => Math.Max(Saved, Layer.ForwardPeak.At(Samples) * BytesPart);

    /// <summary>The bytes of fresh gradients.</summary>
    public double GradientBytes => Element * Layer.Parameters.Sum(Part);

    public double BackwardPeak => ((Layer.BackwardPeak.At(Samples) - WholeGradientBytes) * BytesPart) + GradientBytes + Discarded;

    public double BackwardChange => ((Layer.BackwardChange.At(Samples) - WholeGradientBytes) * BytesPart) + GradientBytes + Discarded;

    /// <summary>The collectives of the ranks that divide the layer.</summary>
    public IEnumerable<(CollectiveKind Kind, double Bytes, bool InBackward)> Collectives
    {
        get
        {
            if (Ranks == 1) return [];
            double samples = Samples;
            IEnumerable<TensorCollective> repeated = IsRecomputed ? Layer.Collectives.Where(static one => !one.InBackward) : [];
            return Layer.Collectives.Concat(repeated.Select(static one => one with { InBackward = true }))
                .Select(collective => (collective.Kind, collective.BytesPerSample * samples, collective.InBackward));
        }
    }

    // Single precision.
    private const double Element = 4;

    private double Activations => Layer.Saved.At(Samples) * BytesPart;

    private double Discarded => IsRecomputed ? Math.Max(0, Activations - (Layer.OutputBytes * Samples)) : 0;

    private double TimePart => Part(Layer.DividedTime);

    private double BytesPart => Part(Layer.DividedBytes);

    private double WholeGradientBytes => Element * Layer.Parameters.Sum(static parameter => parameter.Elements);

    private double Part(double divided) => (divided / Ranks) + 1 - divided;

    private double Part(ParameterProfile parameter) => ModelProfile.Part(parameter, Ranks);
}
