using System.CommandLine;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated</c>: many clients train one model, whose data stay where they are.</summary>
internal static class FederatedCommand
{
    public static Command Create() => new("federated", "Train one model on data that stays with its owners")
    {
        SimulateCommand.Create(),
        ServerCommand.Create(),
        ClientCommand.Create(),
        DevicesCommand.CreateStatus(),
        DevicesCommand.Create(),
        PartitionCommand.Create(),
        PrivacyCommand.Create(),
        AuditCommand.Create(),
    };
}
