using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>What a unit's parameters hold while ZeRO stage 3 has released their values.</summary>
/// <remarks>
/// They are <see cref="LockedTensor"/>s, so any use throws and names the parameter. Only in a trainer's own passes do they read as NaN: an
/// exception on one rank would leave the others in a collective, whereas after a NaN loss all ranks can find its cause together, or repeat
/// the step with larger units. With a LibTorch whose tensors cannot be locked, they always read as NaN.
/// </remarks>
internal sealed class UnitPlaceholders : IDisposable
{
    private readonly IReadOnlyList<NamedParameter> entries;
    private readonly Tensor[] parameters;
    private readonly Tensor[]? locked;
    private readonly Tensor[] nanPlaceholders;

    // Reading a device's placeholders would make the host wait, and clamping a single NaN leaves no trace in its value.
    private readonly bool countsWrites;
    private long checkedVersion;
    private bool isProbed;

    public UnitPlaceholders(IReadOnlyList<NamedParameter> entries, bool isOnDevice)
    {
        this.entries = entries;
        parameters = [.. entries.Select(static entry => entry.Parameter)];
        locked = LockedTensor.IsSupported
            ? [.. entries.Select(static entry => LockedTensor.Like(entry.Parameter, MissingWeights.DescribeSharded(entry.Name)))]
            : null;
        ReadAsNaN = locked is null;
        nanPlaceholders = Array.ConvertAll(parameters, ParameterData.Withheld);
        countsWrites = isOnDevice || parameters.Any(static parameter => parameter.numel() == 1);
    }

    /// <summary>Whether <see cref="ReadAsNaN"/> may be false.</summary>
    public bool CanLock => locked is not null;

    /// <summary>Whether the next <see cref="Install"/> puts NaN in place of the values.</summary>
    public bool ReadAsNaN { get; set; }

    /// <summary>Takes the parameters' values away.</summary>
    public void Install()
    {
        ParameterData.Exchange(parameters, ReadAsNaN ? nanPlaceholders : locked!);
        if (countsWrites && ReadAsNaN) checkedVersion = ParameterData.CountWrites(parameters);
    }

    /// <summary>Takes them away for good, when the strategy is disposed.</summary>
    public void InstallPermanently()
    {
        foreach (((string name, Tensor parameter), Tensor placeholder) in entries.Zip(locked ?? nanPlaceholders))
        {
            if (CanLock) LockedTensor.ChangeMessage(placeholder, MissingWeights.DescribeLost(name));
            if (!parameter.IsInvalid) ParameterData.Exchange([parameter], [placeholder]);
        }
    }

    /// <summary>Replaces the NaN of one parameter, or of all, by a value, to find out whether a pass reads it. NaN ends that.</summary>
    public void Fill(float value, int? parameter = null)
    {
        for (int i = 0; i < nanPlaceholders.Length; i++)
        {
            using Tensor element = nanPlaceholders[i].as_strided([1], [1]);
            if (parameter is null || parameter == i) element.fill_(value);
        }

        isProbed = !float.IsNaN(value) || (isProbed && parameter is not null);
    }

    /// <exception cref="InvalidOperationException">A parameter was modified while it read as NaN; names it.</exception>
    public void CheckNothingWritten()
    {
        if (!ReadAsNaN || isProbed) return;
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
        foreach (Tensor placeholder in nanPlaceholders.Concat(locked ?? [])) placeholder.Dispose();
    }
}
