using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Refuses the changes to an attached model that a strategy would silently ignore: unfreezing a parameter, whose gradient it would not
/// synchronize, and writing to one that parameter servers would overwrite. Attaching the model again picks up both.
/// </summary>
internal sealed class ModelChangeCheck
{
    private readonly NamedParameter[] frozen;
    // The parameters that parameter servers hold, and the version counter of each after the last pull.
    private readonly NamedParameter[] served;
    private readonly Tensor[] servedValues;
    private long[] versions = [];

    /// <param name="model">The model, as it has just been attached.</param>
    /// <param name="isServed">Whether parameter servers hold its values.</param>
    public ModelChangeCheck(nn.Module model, bool isServed)
    {
        IReadOnlyList<NamedParameter> parameters = ModelParameters.Of(model);
        frozen = [.. parameters.Where(static entry => !entry.Parameter.requires_grad)];
        served = isServed ? [.. parameters.Where(static entry => entry.Parameter.requires_grad)] : [];
        servedValues = [.. served.Select(static entry => entry.Parameter)];
        AcceptWrites();
    }

    /// <summary>
    /// Records that the strategy itself has written the parameters' current values, so that <see cref="CheckWrites"/> accepts them.
    /// </summary>
    public void AcceptWrites()
    {
        if (served.Length > 0) versions = ParameterData.ListWrites(servedValues);
    }

    /// <exception cref="InvalidOperationException">A parameter was unfrozen; names it.</exception>
    public void CheckFrozen()
    {
        foreach ((string name, Tensor parameter) in frozen)
        {
            if (parameter.IsInvalid || !parameter.requires_grad) continue;
            throw new InvalidOperationException(
                $"the parameter '{name}' was unfrozen during training, so it would not be trained correctly: unfreeze it between two "
                + "fits; in a custom training loop, call strategy.Attach(model) afterwards, and add it to the optimizer from "
                + "strategy.OptimizedParameters(model)");
        }
    }

    /// <exception cref="InvalidOperationException">A served parameter was written to since the last pull; names it.</exception>
    public void CheckWrites()
    {
        if (served.Length == 0) return;
        int written = versions.AsSpan().CommonPrefixLength(ParameterData.ListWrites(servedValues));
        if (written == served.Length) return;
        throw new InvalidOperationException(
            $"the parameter '{served[written].Name}' was modified on this worker, but the parameter servers would overwrite the change: "
            + "modify it between two fits (in a custom training loop, between Complete and Attach), or use DataParallel");
    }
}
