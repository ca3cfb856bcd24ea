namespace Skein.Federated;

/// <summary>
/// The base of adaptive server optimizers, which treat the clients' mean change as a gradient and differ in their second-moment estimate
/// (Reddi et al. 2021, "Adaptive federated optimization", algorithm 2).
/// </summary>
public abstract class FedOpt : FedAvg
{
    // The paper's τ: steps do not grow without bound where hardly anything changes.
    private const float Adaptivity = 1e-3f;

    private readonly float learningRate;
    private readonly float momentum;
    private float[] mean = [];
    private float[] square = [];

    private protected FedOpt(double learningRate, double momentum)
    {
        if (!(learningRate > 0) || !double.IsFinite(learningRate))
        {
            throw new ArgumentOutOfRangeException(
                nameof(learningRate), $"the server's learning rate is {learningRate}: it must be greater than 0");
        }

        (this.learningRate, this.momentum) = ((float)learningRate, (float)momentum);
    }

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [learningRate];

    /// <inheritdoc/>
    public sealed override IReadOnlyList<float[]> Memory
    {
        get => [mean, square];
        set => (mean, square) = (value[0], value[1]);
    }

    /// <summary>Returns the next value that a change is divided by the root of.</summary>
    private protected abstract float NextSquare(float square, float changeSquared);

    /// <inheritdoc/>
    protected sealed override void Step(Span<float> model, Span<float> change)
    {
        if (mean.Length != model.Length)
        {
            (mean, square) = (new float[model.Length], new float[model.Length]);
            square.AsSpan().Fill(Adaptivity * Adaptivity);
        }

        for (int i = 0; i < model.Length; i++)
        {
            mean[i] = (momentum * mean[i]) + ((1 - momentum) * change[i]);
            square[i] = NextSquare(square[i], change[i] * change[i]);
            model[i] += learningRate * mean[i] / (MathF.Sqrt(square[i]) + Adaptivity);
        }
    }
}
