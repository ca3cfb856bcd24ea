namespace Skein.Jobs.Settings;

/// <summary>Reads <c>--lora</c> and its options, and applies them to a model.</summary>
internal static class LoraSettings
{
    private const string AllTargets = "all";

    /// <summary>Returns the job's adapter settings, with the workload's defaults; null without <c>--lora</c>.</summary>
    /// <exception cref="UsageException">A value is out of range, or an option needs <c>--lora</c>.</exception>
    public static LoraOptions? Read(JobSpec spec, Workload? workload = null)
    {
        if (spec.Check(JobOption.Of(HelpGroup.Lora)).Lora is not { } rank) return null;
        if (spec.Sparsity is not null || spec.QuantizationAware)
        {
            throw new UsageException(
                $"{(spec.QuantizationAware ? "--quantization-aware" : "--sparsity")} does not work with --lora, because merging the "
                + "adapters changes every weight: remove one of the two options, or shrink the model in skein export");
        }

        var options = new LoraOptions
        {
            Rank = rank,
            Alpha = spec.LoraAlpha,
            Dropout = spec.LoraDropout ?? 0,
            Targets = Patterns("--lora-targets", spec.LoraTargets),
            Trainable = Patterns("--lora-trainable", spec.LoraTrainable),
            Seed = spec.Seed ?? 0,
        };
        return Configure(options, workload);
    }

    /// <summary>Like <see cref="Read"/>, with the defaults that the job repeats.</summary>
    internal static LoraOptions? Choose(JobSpec spec, Workload workload, ResolvedValues values) =>
        Read(spec) is { } given ? Configure(WithDefaults(given, values), workload) : null;

    /// <summary>Gives an unset alpha and unset targets their stored defaults, and records the defaults.</summary>
    /// <remarks>The library's own defaults stay unset, because a coordinator's state must match the options that it publishes.</remarks>
    /// <exception cref="ArgumentException">A stored value is invalid.</exception>
    internal static LoraOptions WithDefaults(LoraOptions options, ResolvedValues values)
    {
        ResolvedGroup resolved = values.Open("lora", $"{options.Rank}");
        double libraryAlpha = 2 * options.Rank;
        double alpha = resolved.Choose("lora-alpha", libraryAlpha);
        string[] targets = resolved.ChooseList("lora-targets", [AllTargets]);
        if (options.Alpha is null && alpha != libraryAlpha) options = options with { Alpha = alpha };
        if (options.Targets is [] && targets is not [AllTargets]) options = options with { Targets = targets };
        return options;
    }

    /// <summary>Adds the adapters to a model, unless <paramref name="options"/> is null.</summary>
    /// <exception cref="UsageException">A pattern matches nothing, no layer is linear, or an initial adapter does not fit.</exception>
    internal static void Apply(LoraOptions? options, nn.Module model)
    {
        try
        {
            if (options is not null) Lora.Apply(model, options);
        }
        catch (ArgumentException error)
        {
            throw new UsageException($"--lora: {error.Message}");
        }
        catch (InvalidDataException error)
        {
            throw new UsageException(error.Message);
        }
    }

    /// <summary>Returns the number of trainable parameters of a whole model with adapters; null if it has none.</summary>
    internal static long? CountTrainable(nn.Module model) =>
        Lora.IsApplied(model) ? model.parameters().Where(static one => one.requires_grad).Sum(static one => one.numel()) : null;

    private static LoraOptions Configure(LoraOptions options, Workload? workload) => workload?.ConfigureLora?.Invoke(options) ?? options;

    private static string[] Patterns(string option, string? text) =>
        text?.Split(',', StringSplitOptions.TrimEntries | StringSplitOptions.RemoveEmptyEntries) switch
        {
            null => [],
            [] => throw new UsageException($"{option} is empty: pass names separated by commas, such as query,value"),
            var patterns => patterns,
        };
}
