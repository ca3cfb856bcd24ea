namespace Skein.Workloads;

/// <summary>
/// Packs several tensors into one with a row for each sample, which is how datasets, losses and strategies pass them on. Immutable.
/// </summary>
/// <remarks>The packed tensor is float32, or float64 if a tensor is int32, int64 or float64, so that no value is rounded.</remarks>
public sealed class TensorLayout
{
    private const long LargestExact = 1L << 53;

    /// <summary>Declares the tensors.</summary>
    /// <param name="tensors">Each one's name in an exported file, its real or boolean dtype, and its shape without the batch.</param>
    /// <exception cref="ArgumentException">There is no tensor, a name is empty or repeated, or a size is not positive.</exception>
    public TensorLayout(params (string Name, ScalarType Dtype, long[] Shape)[] tensors)
    {
        ArgumentNullException.ThrowIfNull(tensors);
        if (tensors.Length == 0) throw new ArgumentException("a layout needs at least one tensor", nameof(tensors));
        List<Part> parts = [];
        foreach ((string name, ScalarType dtype, long[] shape) in tensors)
        {
            if (string.IsNullOrEmpty(name) || parts.Exists(part => part.Name == name) || shape.Any(size => size < 1) || is_complex(dtype))
            {
                throw new ArgumentException(
                    $"the tensor '{name}' is {dtype} [{string.Join(", ", shape)}]: it needs a distinct name, a real dtype and fixed sizes");
            }

            parts.Add(new(name, dtype, [.. shape], Width, shape.Aggregate(1L, static (product, size) => product * size)));
            Width += parts[^1].Width;
        }

        Parts = parts;
        Dtype = parts.Exists(static part => part.Dtype is ScalarType.Int32 or ScalarType.Int64 or ScalarType.Float64)
            ? ScalarType.Float64
            : ScalarType.Float32;
    }

    internal IReadOnlyList<Part> Parts { get; }

    internal ScalarType Dtype { get; }

    internal long Width { get; }

    /// <summary>Packs one tensor [n, …] for each declared one, in order, into a new tensor [n, width].</summary>
    /// <exception cref="ArgumentException">The tensors differ from the declared ones, or an integer's magnitude exceeds 2^53.</exception>
    public Tensor Pack(params Tensor[] tensors)
    {
        ArgumentNullException.ThrowIfNull(tensors);
        using var scope = NewDisposeScope();
        foreach ((Part part, Tensor values) in Parts.Zip(tensors))
        {
            if (values.is_floating_point() && !is_floating_point(part.Dtype))
            {
                throw new ArgumentException($"the tensor '{part.Name}' is {values.dtype}, but is declared as {part.Dtype}: convert it");
            }

            if (values.dtype == ScalarType.Int64 && (values.gt(LargestExact) | values.lt(-LargestExact)).any().item<bool>())
            {
                throw new ArgumentException($"the tensor '{part.Name}' has integers beyond 2^53, which would be rounded: renumber them");
            }
        }

        return Join(tensors).MoveToOuterDisposeScope();
    }

    /// <summary>Returns the tensors of a packed batch with their declared dtypes and shapes, in the caller's dispose scope.</summary>
    /// <exception cref="ArgumentException">The batch was packed by another layout.</exception>
    public Tensor[] Unpack(Tensor packed)
    {
        ArgumentNullException.ThrowIfNull(packed);
        return packed.shape is [_, var width] && width == Width
            ? [.. Parts.Select(part => packed.narrow(1, part.Offset, part.Width).reshape([-1, .. part.Shape]).to(part.Dtype))]
            : throw new ArgumentException(
                $"a tensor of shape [{string.Join(", ", packed.shape)}] does not hold {Names}, which take [n, {Width}]: create it with "
                + $"this layout's {nameof(Pack)}");
    }

    // Reads no values, so that a forward pass can be traced through it.
    internal Tensor Join(Tensor[] tensors) => tensors.Length != Parts.Count
        ? throw new ArgumentException($"got {Plural.Count(tensors.Length, "tensor")}, but the layout has {Parts.Count}: {Names}")
        : cat([.. Parts.Zip(tensors, Flatten)], 1);

    private string Names => string.Join(", ", Parts.Select(static part => part.Name));

    private Tensor Flatten(Part part, Tensor values) => values.shape is [_, .. var sample] && sample.SequenceEqual(part.Shape)
        ? values.reshape(-1, part.Width).to(Dtype)
        : throw new ArgumentException(
            $"the tensor '{part.Name}' has the shape [{string.Join(", ", values.shape)}], but is declared as "
            + $"[{string.Join(", ", ["n", .. part.Shape.Cast<object>()])}]");

    /// <summary>One tensor, which occupies <paramref name="Width"/> columns from <paramref name="Offset"/>.</summary>
    internal sealed record Part(string Name, ScalarType Dtype, long[] Shape, long Offset, long Width);
}
