using Google.Protobuf;
using static Skein.Federated.Devices.Protocol.ModelTensor.Types;

namespace Skein.Federated.Devices;

/// <summary>
/// Everything about a model that rounds do not transmit, and that a device and its coordinator must therefore share: the names, order,
/// shapes and types of its tensors, and the values of frozen parameters and buffers. Immutable.
/// </summary>
internal sealed class ModelSignature
{
    /// <summary>Creates a signature.</summary>
    /// <param name="tensors">The tensors, the trainable ones in vector order. Hash is the SHA-256 of the others' values.</param>
    public ModelSignature(IEnumerable<(string Name, TensorRole Role, long[] Shape, string Dtype, byte[] Hash)> tensors)
    {
        Tensors.Tensors.Add(
            tensors.OrderBy(static one => one.Role == TensorRole.Trainable ? "" : one.Name, StringComparer.Ordinal).Select(
                static one => new ModelTensor
                {
                    Name = one.Name,
                    Kind = (Kind)one.Role,
                    Shape = { one.Shape },
                    Dtype = one.Dtype,
                    Values = ByteString.CopyFrom(one.Hash),
                }));
    }

    private ModelSignature(ModelTensors tensors) => Tensors = tensors;

    /// <summary>The SHA-256 of <see cref="ToBytes"/>, in lower-case hexadecimal.</summary>
    public string Digest => field ??= Convert.ToHexStringLower(SHA256.HashData(ToBytes()));

    /// <summary>The number of running means and variances, which end the model's vector.</summary>
    internal int StatisticsLength => (int)Statistics.Sum(static one => one.Shape.Aggregate(1L, static (size, side) => size * side));

    /// <summary>The reason that differential privacy cannot cover this model, with the remedy; null if it can.</summary>
    internal string? PrivacyConflict => Statistics.FirstOrDefault() is { } first
        ? $"differential privacy does not cover the running statistics of batch normalization, such as '{first.Name}': train a model "
            + "without them, such as --model cnn. In a program of your own, use GroupNorm, or freeze the layer: call eval() on it "
            + "alone, before the loop and after each train()"
        : null;

    private IEnumerable<ModelTensor> Statistics => Tensors.Tensors.Where(static one => one.Kind == Kind.Statistic);

    private ModelTensors Tensors { get; } = new();

    /// <summary>Reads the result of <see cref="ToBytes"/>.</summary>
    /// <exception cref="IOException">The bytes are not a signature.</exception>
    public static ModelSignature FromBytes(ReadOnlySpan<byte> content) => new(ModelTensors.Parser.ParseFrom(content));

    /// <summary>Serializes the signature as the protocol's <c>ModelTensors</c> message.</summary>
    public byte[] ToBytes() => Tensors.ToByteArray();

    /// <summary>Describes the first difference between this model, a device's, and the coordinator's.</summary>
    internal string DifferenceFrom(ModelTensors expected)
    {
        ILookup<string, ModelTensor> own = Tensors.Tensors.ToLookup(static one => one.Name);
        foreach (ModelTensor theirs in expected.Tensors)
        {
            if (own[theirs.Name].FirstOrDefault() is not { } ours) return $"the device's model lacks '{theirs.Name}' {TypeOf(theirs)}";
            if (TypeOf(ours) != TypeOf(theirs))
            {
                return $"'{ours.Name}' is {TypeOf(ours)} on the device and {TypeOf(theirs)} on the coordinator";
            }

            if (ours.Values != theirs.Values)
            {
                return $"the values of '{ours.Name}' {TypeOf(ours)} differ, and only trainable parameters are sent to devices";
            }
        }

        HashSet<string> names = [.. expected.Tensors.Select(static one => one.Name)];
        return Tensors.Tensors.FirstOrDefault(one => !names.Contains(one.Name)) is { } extra
            ? $"the coordinator's model lacks '{extra.Name}' {TypeOf(extra)}"
            : "the two models register their parameters in a different order";
    }

    private static string TypeOf(ModelTensor tensor) =>
        $"({tensor.Kind.ToString().ToLowerInvariant()} {tensor.Dtype} [{string.Join(", ", tensor.Shape)}])";
}

/// <summary>The role of a tensor in a <see cref="ModelSignature"/>.</summary>
internal enum TensorRole
{
    /// <summary>A parameter that rounds transmit.</summary>
    Trainable,

    /// <summary>A parameter that is not trained.</summary>
    Frozen,

    /// <summary>A persistent buffer.</summary>
    Buffer,

    /// <summary>A running mean or variance, which rounds transmit after the parameters.</summary>
    Statistic,
}
