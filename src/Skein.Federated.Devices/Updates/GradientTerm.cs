namespace Skein.Federated.Devices.Updates;

/// <summary>
/// A correction that a client adds to every gradient in a round, so that devices can run a strategy without its code. A gradient g
/// becomes g + c + μ (w - w_t), where c is <c>Correction</c>, μ is <c>Proximity</c>, w is the client's parameters and w_t is the global
/// model.
/// </summary>
/// <param name="Proximity">The weight μ of the pull towards the global model; 0 for none.</param>
/// <param name="Correction">The vector c, as long as the model; empty for none.</param>
internal sealed record GradientTerm(float Proximity, ReadOnlyMemory<float> Correction)
{
    /// <summary>Adds it to a gradient.</summary>
    public void AddTo(Span<float> gradient, ReadOnlySpan<float> parameters, ReadOnlySpan<float> model)
    {
        ReadOnlySpan<float> correction = Correction.Span;
        for (int i = 0; i < correction.Length; i++) gradient[i] += correction[i];
        if (Proximity == 0) return;
        for (int i = 0; i < gradient.Length; i++) gradient[i] += Proximity * (parameters[i] - model[i]);
    }
}
