namespace Skein.Export.Verification;

/// <summary>Compares an export with its module on values unlike the example's: other masks, integers, scales and zeros.</summary>
/// <remarks>
/// Masks are tried full, empty, random and padded on either side. Integer inputs of up to eight elements are tried at every value from -1
/// to 16 and at some larger ones. A difference refuses the export, unless the trace is the same and the difference is below 1e-2 or
/// explained by rounding or by the order of ties. Values for which the module returns NaN are skipped, so an overflow that gives NaN on
/// only some processors refuses no export.
/// </remarks>
internal static class ValueSweep
{
    // Unusual values can be ill-conditioned, such as a fully masked row whose scores are all near -10,000.
    private const double Noticeable = 100 * OnnxExporter.Tolerance, Nudge = 1e-6, RoundingPerNudge = 100;

    /// <param name="verifier">Compares.</param>
    /// <param name="runner">The module.</param>
    /// <param name="first">The trace that the export was built from.</param>
    /// <param name="variants">Inputs of the same sizes, each with a description.</param>
    /// <exception cref="ExportException">The export differs, and neither rounding nor ties explain it.</exception>
    public static void Run(Verifier verifier, ModuleRunner runner, Trace first, IEnumerable<(string Name, Tensor[] Inputs)> variants)
    {
        foreach ((string name, Tensor[] inputs) in variants)
        {
            using var scope = NewDisposeScope();
            Comparison result = verifier.Compare(inputs);
            if (result.Outcome is Outcome.Equal or Outcome.Refused || runner.TryTrace(inputs) is not { } trace) continue;
            TraceChecks.RequireSameGraph(first, trace, sameSizes: true);
            if (result.Outcome == Outcome.Fails) continue;
            TraceChecks.RequireSameArguments(first, trace);

            // PyTorch does not define the order of equal values, and these inputs have many.
            if (first.OrdersValues || result.Difference <= Noticeable) continue;
            if (result.Difference <= RoundingPerNudge * Sensitivity(runner, inputs)) continue;
            throw new ExportException(ExportFailure.Mismatch, $"{result.Message}, with {name}");
        }
    }

    // How much the module's own outputs change when its inputs change by little more than rounding.
    private static double Sensitivity(ModuleRunner runner, Tensor[] inputs)
    {
        Tensor[] expected = runner.Run(inputs);
        return Math.Max(Change(Nudge), Change(-Nudge));

        double Change(double step) => runner.TryRun([.. inputs.Select(input => Nudged(input, step))]) is { } outputs
            ? expected.Select(OnnxFormat.ToRuntime).Zip(outputs.Select(OnnxFormat.ToRuntime), Difference.Between).Max()
            : 0;

        static Tensor Nudged(Tensor input, double step) => !input.is_floating_point() ? input
            : input + (arange(input.numel(), dtype: input.dtype).cos().view(input.shape) * (input.abs().nan_to_num(0, 0) + 1) * step);
    }
}
