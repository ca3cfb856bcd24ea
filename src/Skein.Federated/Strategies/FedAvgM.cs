namespace Skein.Federated.Strategies;

/// <summary>
/// Federated averaging with momentum on the server (Hsu et al. 2019, "Measuring the effects of non-identical data distribution for
/// federated visual classification").
/// </summary>
/// <param name="momentum">In [0, 1). The effective step size is 1 / (1 - momentum) times as large.</param>
internal sealed class FedAvgM(double momentum) : FedAvg
{
    private readonly float momentum = momentum is >= 0 and < 1
        ? (float)momentum
        : throw new ArgumentOutOfRangeException(
            nameof(momentum), $"the server's momentum is {momentum}: it must be at least 0 and less than 1");

    private float[] velocity = [];

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [momentum];

    /// <inheritdoc/>
    public override IReadOnlyList<float[]> Memory
    {
        get => [velocity];
        set => velocity = value[0];
    }

    /// <inheritdoc/>
    protected override void Step(Span<float> model, Span<float> change)
    {
        if (velocity.Length != model.Length) velocity = new float[model.Length];
        for (int i = 0; i < model.Length; i++)
        {
            velocity[i] = (momentum * velocity[i]) + change[i];
            model[i] += velocity[i];
        }
    }
}
