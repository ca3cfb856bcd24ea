using System.Security.Cryptography;
using Skein.Federated.Clients;
using Skein.Training;
using Skein.Training.Adapters;
using Skein.Training.State;

namespace Skein.Federated.Devices;

/// <summary>Reads the <see cref="ModelSignature"/> of a TorchSharp module.</summary>
internal static class ModuleSignature
{
    /// <summary>Describes a module's parameters and persistent buffers. Normalization layers in evaluation mode are frozen.</summary>
    public static ModelSignature Of(nn.Module model) => Of(model, new RunningStatistics(model));

    internal static ModelSignature Of(nn.Module model, RunningStatistics statistics)
    {
        // Non-persistent buffers are computed, and may differ in the last bit between processors.
        HashSet<string> persistent = [.. model.state_dict().Keys];
        persistent.ExceptWith(statistics.Buffers.Where(NormStatistics.IsCounter));
        return new ModelSignature(model.named_parameters()
            .Select(static one => FederatedTensors.Describe(one.name, one.parameter, RoleOfParameter(one.parameter)))
            .Concat(model.named_buffers().Where(one => persistent.Contains(one.name))
                .Select(one => FederatedTensors.Describe(one.name, one.buffer, RoleOfBuffer(one.name))))
            .Concat(Lora.Adapters(model).Select(static one => DescribeAlpha(one.Layer, one.Adapter))));

        static TensorRole RoleOfParameter(Tensor parameter) => parameter.requires_grad ? TensorRole.Trainable : TensorRole.Frozen;

        TensorRole RoleOfBuffer(string name) => statistics.Buffers.Contains(name) ? TensorRole.Statistic : TensorRole.Buffer;
    }

    // With another alpha, the same adapters compute another function.
    private static (string, TensorRole, long[], string, byte[]) DescribeAlpha(string layer, LoraAdapter adapter) =>
        ($"{layer}.lora.alpha", TensorRole.Buffer, [], nameof(ScalarType.Float64), SHA256.HashData(BitConverter.GetBytes(adapter.Alpha)));
}
