namespace Skein.Export.Capture;

/// <summary>Changes the values of inputs in ways that the examples may not show. A module may refuse any of the results.</summary>
internal sealed class InputVariants(Tensor[] examples, IReadOnlyList<string> names, InputSampler sampler)
{
    // An input this small may be a position, a length, a flag or a task's number.
    private const int SmallInput = 8;

    private static readonly long[] SmallValues = [.. Enumerable.Range(-1, 18).Select(static value => (long)value), 32, 64, 100, 256, 1000];

    /// <summary>Varies one input at a time, in the dispose scope in which the result is enumerated.</summary>
    /// <param name="inputs">Inputs that the module accepts.</param>
    /// <param name="includesExtremes">Whether to include NaN and huge values, which a module may filter out.</param>
    public IEnumerable<(string Name, Tensor[] Inputs)> Of(Tensor[] inputs, bool includesExtremes) =>
        from input in inputs.Index()
        where input.Item.numel() > 0 && !sampler.IsOffsets(input.Index)
        from variant in Vary(examples[input.Index], input.Item, includesExtremes)
        select (
            $"{variant.Name} in '{names[input.Index]}'",
            inputs.Select((other, index) => index == input.Index ? variant.Values.to(other.dtype) : other).ToArray());

    private IEnumerable<(string Name, Tensor Values)> Vary(Tensor example, Tensor x, bool includesExtremes)
    {
        // A mask keeps its two levels, such as 0 and -inf. In any other input, 0 stands for padding.
        (Tensor kept, Tensor hidden) = x.dtype == ScalarType.Bool ? (ones_like(x), zeros_like(x))
            : InputSampler.IsMask(example) ? (example.max().expand(x.shape).clone(), example.min().expand(x.shape).clone())
            : (x, zeros_like(x));
        Tensor some = sampler.Below(2, x.shape).eq(0);
        yield return ("nothing but zeros or masked positions", hidden);
        yield return ("zeros or masked positions at random", where(some, kept, hidden));
        if (x.dim() > 0 && !(x.is_floating_point() && ReferenceEquals(kept, x)))
        {
            Tensor prefix = arange(x.shape[^1]).le(sampler.Below(x.shape[^1], [.. x.shape[..^1], 1]));
            yield return ("padding on the right", where(prefix, kept, hidden));
            yield return ("padding on the left", where(prefix.flip(-1), kept, hidden));
        }

        if (!ReferenceEquals(kept, x))
        {
            yield return ("no masked position", kept);
        }
        else if (x.is_floating_point())
        {
            yield return ("larger values", InputSampler.Distort([x], static real => real * 10)[0]);
            yield return ("smaller values", InputSampler.Distort([x], static real => real / 1000)[0]);
            foreach (double extreme in includesExtremes ? [double.NaN, 1e30, -1e30] : Array.Empty<double>())
            {
                yield return ($"{extreme} at random", where(some, x, full_like(x, extreme)));
            }
        }
        else
        {
            yield return ("ones at random", where(some, x, ones_like(x)));
            yield return ("larger integers", x + 1);
        }

        if (example.numel() > SmallInput || x.dtype == ScalarType.Bool || (x.is_floating_point() && example.numel() > 1)) yield break;
        foreach (long value in SmallValues) yield return ($"the value {value}", full(x.shape, value, int64));
    }
}
