using System.CommandLine;
using System.Text.Json;
using Skein.Federated.Server;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated status</c> and <c>skein federated devices</c>: ask a running coordinator, on its own host.</summary>
internal static class DevicesCommand
{
    private static readonly Option<int?> Revoked = NewOption.Number<int?>(
        "--revoke", "CLIENT", "Revoke this device's access and rotate the enrolment token");

    public static Command CreateStatus()
    {
        var command = new Command("status", "Show the status of a running coordinator") { ServerCommand.State };
        command.SetAction(static async (parsed, cancellationToken) =>
        {
            using var coordinator = new FederatedOperator(parsed.GetRequiredValue(ServerCommand.State));
            CoordinatorStatus status = await coordinator.ReadStatusAsync(cancellationToken);
            string open = status.Open is { } round
                ? $"round {round} has {status.Arrived} of {status.Target} updates"
                : status.Rounds == status.Last ? "the training is over" : "the next round waits for clients";
            Console.WriteLine(parsed.GetValue(CommonOptions.Json)
                ? JsonSerializer.Serialize(status, TrainSummary.Json)
                : $"{status.Rounds} of {status.Last} rounds are over; {open}; {status.Present} clients wait");
            return 0;
        });
        return command;
    }

    public static Command Create()
    {
        var command = new Command("devices", "List or revoke the devices of a running coordinator") { ServerCommand.State, Revoked };
        command.SetAction(static async (parsed, cancellationToken) =>
        {
            using var coordinator = new FederatedOperator(parsed.GetRequiredValue(ServerCommand.State));
            if (parsed.GetValue(Revoked) is { } client) await coordinator.RevokeAsync(client, cancellationToken);
            IReadOnlyList<DeviceStatus> devices = await coordinator.ReadDevicesAsync(cancellationToken);
            if (parsed.GetValue(CommonOptions.Json))
            {
                Console.WriteLine(JsonSerializer.Serialize(devices, TrainSummary.Json));
                return 0;
            }

            Console.WriteLine("client  last round  enrolled          name");
            foreach (DeviceStatus device in devices)
            {
                string note = device.IsRevoked ? "  revoked" : "";
                Console.WriteLine($"{device.Client,6}  {device.LastRound,10}  {device.Enrolled:yyyy-MM-dd HH:mm}  {device.Name}{note}");
            }

            return 0;
        });
        return command;
    }
}
