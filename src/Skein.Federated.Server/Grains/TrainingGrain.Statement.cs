using Skein.Federated.Devices.Privacy;

namespace Skein.Federated.Server.Grains;

/// <summary>Keeps the privacy statement that every device gets with the final model.</summary>
internal sealed partial class TrainingGrain
{
    private (int Rounds, string? Json) statement;

    private string? FindStatement()
    {
        // A higher budget continues a training that had ended.
        if (statement.Rounds == state.Completed) return statement.Json;
        PrivacyStatement? created = options.CreateStatement(state.Spent);
        statement = (state.Completed, created is null ? null : PrivacyStatements.ToJson(created));
        return statement.Json;
    }
}
