using System.Text.Json;
using Skein.Federated.Clients;

namespace Skein.Federated.Programs;

/// <summary>The description that a coordinator with <c>--weights</c> publishes. A site checks its model by it before it enrols.</summary>
/// <param name="Weights">The tensors of the coordinator's file, in its order.</param>
/// <param name="Rounds">The number of rounds. A privacy budget may end the training earlier.</param>
/// <param name="LocalEpochs">The program's epochs in each round.</param>
internal sealed record WeightsPlan(IReadOnlyList<PlannedTensor> Weights, int Rounds, int LocalEpochs)
{
    private static readonly JsonSerializerOptions Json = new(JsonSerializerDefaults.Web) { RespectRequiredConstructorParameters = true };

    /// <summary>Reads the result of <see cref="Format"/>; null for the description of any other coordinator.</summary>
    public static WeightsPlan? Parse(string? description)
    {
        try
        {
            return description is null ? null : JsonSerializer.Deserialize<WeightsPlan>(description, Json);
        }
        catch (JsonException)
        {
            return null;
        }
    }

    public string Format() => JsonSerializer.Serialize(this, Json);
}

/// <summary>One tensor of a coordinator's initial weights.</summary>
/// <param name="Name">Its name in the model's <c>state_dict</c>.</param>
/// <param name="Type">Its dtype and shape, such as <c>Float32 [16, 8]</c>.</param>
/// <param name="Hash">The SHA-256 of its initial values.</param>
internal sealed record PlannedTensor(string Name, string Type, byte[] Hash)
{
    public static PlannedTensor Of(string name, Tensor value) => new(name, FormatType(value), FederatedTensors.ComputeHash(value));

    public static string FormatType(Tensor value) => $"{value.dtype} [{string.Join(", ", value.shape)}]";
}
