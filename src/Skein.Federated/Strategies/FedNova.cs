namespace Skein.Federated.Strategies;

/// <summary>
/// Normalized averaging: clients that make more steps than others do not count more (Wang et al. 2020, "Tackling the objective
/// inconsistency problem in heterogeneous federated optimization"). Each change is divided by its number of steps, and their mean
/// multiplied by the mean number of steps.
/// </summary>
internal sealed class FedNova : FedAvg
{
    private long samples;
    private long samplesTimesSteps;

    /// <inheritdoc/>
    public override string? NeedsSingleUpdates => "it divides each client's change by its number of steps";

    /// <inheritdoc/>
    public override string? NeedsSgd => "it assumes that every local step contributes equally to the change";

    /// <inheritdoc/>
    protected override void Add(ClientUpdate update)
    {
        ArgumentNullException.ThrowIfNull(update);
        Add(update, update.Samples, 1.0 / update.Steps);
        samples += update.Samples;
        samplesTimesSteps += (long)update.Samples * update.Steps;
    }

    /// <inheritdoc/>
    protected override void Step(Span<float> model, Span<float> change)
    {
        float steps = (float)((double)samplesTimesSteps / samples);
        (samples, samplesTimesSteps) = (0, 0);
        for (int i = 0; i < model.Length; i++) model[i] += steps * change[i];
    }
}
