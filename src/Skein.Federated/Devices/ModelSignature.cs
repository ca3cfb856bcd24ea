using System.Security.Cryptography;
using Google.Protobuf;
using Skein.Federated.Devices.Protocol;
using static Skein.Federated.Devices.Protocol.ModelTensor.Types;
using static TorchSharp.torch;

namespace Skein.Federated.Devices;

/// <summary>
/// Everything about a model that rounds do not transmit, and that a device and its coordinator must therefore share: the names, order,
/// shapes and types of its tensors, and the values of frozen parameters and buffers. Immutable.
/// </summary>
internal sealed class ModelSignature
{
    /// <summary>Reads the signature of a model.</summary>
    public ModelSignature(nn.Module model)
    {
        // Non-persistent buffers are computed, and may differ in the last bit between processors.
        HashSet<string> persistent = [.. model.state_dict().Keys];
        IEnumerable<ModelTensor> tensors = model.named_parameters()
            .Select(static one => Describe(one.name, one.parameter, one.parameter.requires_grad ? Kind.Trainable : Kind.Frozen))
            .Concat(model.named_buffers().Where(one => persistent.Contains(one.name))
                .Select(static one => Describe(one.name, one.buffer, Kind.Buffer)));
        Tensors.Tensors.Add(tensors.OrderBy(static one => one.Kind == Kind.Trainable ? "" : one.Name, StringComparer.Ordinal));
        Digest = Convert.ToHexStringLower(SHA256.HashData(Tensors.ToByteArray()));
    }

    /// <summary>The tensors, as they are sent.</summary>
    public ModelTensors Tensors { get; } = new();

    /// <summary>The SHA-256 of <see cref="Tensors"/>, in lower-case hexadecimal.</summary>
    public string Digest { get; }

    /// <summary>True if the model has a parameter that is not trained.</summary>
    public bool HasFrozenParameters => Tensors.Tensors.Any(static one => one.Kind == Kind.Frozen);

    /// <summary>Describes the first difference between this model, a device's, and the coordinator's.</summary>
    public string DifferenceFrom(ModelTensors expected)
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

    private static ModelTensor Describe(string name, Tensor tensor, Kind kind)
    {
        var described = new ModelTensor { Name = name, Kind = kind, Shape = { tensor.shape }, Dtype = tensor.dtype.ToString() };
        if (kind == Kind.Trainable) return described;

        // A span cannot cover a tensor above 2 GiB.
        const long PieceValues = 1 << 24;
        using var scope = NewDisposeScope();
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        Tensor values = tensor.detach().cpu().contiguous().flatten();
        for (long start = 0; start < values.numel(); start += PieceValues)
        {
            using Tensor piece = values.narrow(0, start, Math.Min(PieceValues, values.numel() - start)).clone();
            hash.AppendData(piece.bytes);
        }

        described.Values = ByteString.CopyFrom(hash.GetHashAndReset());
        return described;
    }
}
