namespace Skein.Federated.Strategies;

/// <summary>
/// <see cref="FedAdam"/> with one second moment for the whole model. Its steps do not depend on the scale of the mean change either, but
/// the weights of rare categories do not get the large steps by which a linear model overfits them.
/// </summary>
/// <param name="learningRate">The server's learning rate, above 0.</param>
internal sealed class FedNorm(double learningRate) : FedAvg
{
    private const float Momentum = 0.9f, SquareDecay = 0.99f, Epsilon = 1e-6f;

    private readonly float learningRate = learningRate is > 0 and < double.PositiveInfinity
        ? (float)learningRate
        : throw new ArgumentOutOfRangeException(
            nameof(learningRate), $"the server's learning rate is {learningRate}: it must be greater than 0");

    private float[] mean = [];
    private float square;

    public override IReadOnlyList<float> Settings => [learningRate];

    public override IReadOnlyList<float[]> Memory
    {
        get => [mean, [square]];
        set => (mean, square) = (value[0], value[1][0]);
    }

    protected override void Step(Span<float> model, Span<float> change)
    {
        if (mean.Length != model.Length) mean = new float[model.Length];
        // In order, so that every processor rounds alike.
        double sum = 0;
        foreach (float value in change) sum += (double)value * value;
        square = (SquareDecay * square) + ((1 - SquareDecay) * (float)(sum / change.Length));
        float size = learningRate / (MathF.Sqrt(square) + Epsilon);
        for (int i = 0; i < model.Length; i++)
        {
            mean[i] = (Momentum * mean[i]) + ((1 - Momentum) * change[i]);
            model[i] += size * mean[i];
        }
    }
}
