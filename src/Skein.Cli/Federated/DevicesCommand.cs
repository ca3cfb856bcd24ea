using System.CommandLine;
using Skein.Federated.Server;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated status</c> and <c>skein federated devices</c>: ask a running coordinator, on its own host.</summary>
internal static class DevicesCommand
{
    private static readonly Option<int?> Revoked = NewOption.Number<int?>(
        "--revoke", "CLIENT", "Revoke this device's access and rotate the enrolment token");

    public static Command CreateStatus() =>
        NewCommand.Of("status", "Show the status of a running coordinator", [ServerCommand.State], ShowStatusAsync);

    public static Command Create() =>
        NewCommand.Of("devices", "List or revoke the devices of a running coordinator", [ServerCommand.State, Revoked], ListAsync);

    private static async Task<int> ShowStatusAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        using var coordinator = new FederatedOperator(parsed.GetRequiredValue(ServerCommand.State));
        CoordinatorStatus status = await coordinator.ReadStatusAsync(cancellationToken);
        string open = status.Open is { } round
            ? $"round {round} has {status.Arrived} of {status.Target} updates"
            : status.Rounds == status.Last ? "the training is over" : "the next round waits for clients";
        return parsed.PrintWithNotices(status, $"{status.Rounds} of {status.Last} rounds are over; {open}; {status.Present} clients wait");
    }

    private static async Task<int> ListAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        using var coordinator = new FederatedOperator(parsed.GetRequiredValue(ServerCommand.State));
        if (parsed.GetValue(Revoked) is { } client) await coordinator.RevokeAsync(client, cancellationToken);
        IReadOnlyList<DeviceStatus> devices = await coordinator.ReadDevicesAsync(cancellationToken);
        IEnumerable<string> rows = devices.Select(static one =>
            $"{one.Client,6}  {one.LastRound,10}  {one.Enrolled:yyyy-MM-dd HH:mm}  {one.Name}{(one.IsRevoked ? "  revoked" : "")}");
        return parsed.Print(devices, ["client  last round  enrolled          name", .. rows]);
    }
}
