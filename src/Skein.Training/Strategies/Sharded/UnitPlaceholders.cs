using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// The tensors that a sharding unit's parameters hold while ZeRO stage 3 has freed their values. They have the parameters' shapes.
/// </summary>
/// <remarks>
/// There are two kinds:
/// <list type="bullet">
/// <item>Normally they are <see cref="LockedTensor"/>s, so any use throws and names the parameter.</item>
/// <item>In a trainer's own passes they read as NaN. An exception on one rank would leave the others in a collective, whereas after a NaN
/// loss all ranks can find its cause together, or repeat the step with larger units. A write to these does not throw, so
/// <see cref="CheckNothingWritten"/> looks for it afterwards.</item>
/// </list>
/// </remarks>
/// <param name="entries">The unit's parameters.</param>
/// <param name="isOnDevice">Whether the parameters are on a GPU.</param>
internal sealed class UnitPlaceholders(IReadOnlyList<NamedParameter> entries, bool isOnDevice) : IDisposable
{
    private readonly Tensor[] parameters = [.. entries.Select(static entry => entry.Parameter)];

    private readonly Tensor[] locked =
        [.. entries.Select(static entry => LockedTensor.Like(entry.Parameter, MissingWeights.DescribeSharded(entry.Name)))];

    private readonly Tensor[] nanPlaceholders = [.. entries.Select(static entry => ParameterData.Withheld(entry.Parameter))];

    // Whether writes are detected by the tensors' version counters, not only by their values. Reading a GPU's placeholders would make the
    // host wait, and clamping a single NaN leaves no trace in its value.
    private readonly bool countsWrites = isOnDevice || entries.Any(static entry => entry.Parameter.numel() == 1);
    private long checkedVersion;

    // Whether Fill has replaced some NaN, so that a changed value is no sign of a write.
    private bool hasFilledValues;

    /// <summary>Whether the next <see cref="Install"/> puts NaN in place of the values.</summary>
    public bool ReadAsNaN { get; set; }

    /// <summary>Replaces the parameters' data with the placeholders.</summary>
    public void Install()
    {
        ParameterData.Exchange(parameters, ReadAsNaN ? nanPlaceholders : locked);
        if (countsWrites && ReadAsNaN) checkedVersion = ParameterData.CountWrites(parameters);
    }

    /// <summary>Sets the error for any use of a parameter, given its name.</summary>
    public void Explain(Func<string, string> describe)
    {
        foreach ((NamedParameter entry, Tensor placeholder) in entries.Zip(locked))
        {
            LockedTensor.ChangeMessage(placeholder, describe(entry.Name));
        }
    }

    /// <summary>Installs the placeholders for good, when the strategy is disposed.</summary>
    public void InstallPermanently()
    {
        foreach ((Tensor parameter, Tensor placeholder) in parameters.Zip(locked))
        {
            if (!parameter.IsInvalid) ParameterData.Exchange([parameter], [placeholder]);
        }
    }

    /// <summary>
    /// Fills one parameter's NaN placeholder, or all of them, with a value, to find out whether a pass reads it. Filling all with NaN
    /// restores them.
    /// </summary>
    public void Fill(float value, int? parameter = null)
    {
        for (int i = 0; i < nanPlaceholders.Length; i++)
        {
            // A placeholder is one element, expanded to the parameter's shape.
            using Tensor element = nanPlaceholders[i].as_strided([1], [1]);
            if (parameter is null || parameter == i) element.fill_(value);
        }

        if (!float.IsNaN(value)) hasFilledValues = true;
        else if (parameter is null) hasFilledValues = false;
    }

    /// <exception cref="InvalidOperationException">A parameter was modified while it read as NaN; names it.</exception>
    public void CheckNothingWritten()
    {
        if (!ReadAsNaN || hasFilledValues) return;
        if (countsWrites && ParameterData.CountWrites(parameters) == checkedVersion) return;
        int written = Array.FindIndex(nanPlaceholders, static placeholder => !ParameterData.IsUntouched(placeholder));
        if (written < 0 && countsWrites) written = Array.FindIndex(parameters, static parameter => parameter.numel() == 1);
        if (written < 0) return;
        throw new InvalidOperationException(
            $"parameter '{entries[written].Name}' was modified while it was sharded: modify parameters only inside a "
            + $"{nameof(ShardedDataParallel.GatherParameters)}() scope");
    }

    public void Dispose()
    {
        foreach (Tensor placeholder in nanPlaceholders.Concat(locked)) placeholder.Dispose();
    }
}
