using Grpc.Core;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Schemas;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Protocol;

namespace Skein.Cli.Tests;

/// <summary>Sites of release 347dc2e8, which know no pixel range.</summary>
[Trait("Tier", "Full")]
public sealed class OlderImageSiteTests
{
    [Theory]
    [InlineData(null)]
    [InlineData("-160:240")]
    public async Task Only_a_schema_with_a_range_demands_an_upgrade(string? range)
    {
        using var federation = new JobFederation();
        var schema = new DataSchema
        {
            Target = new("label", ColumnType.Category) { Values = ["clear", "opaque"] },
            Image = new(8, 8, 1) { Range = range is null ? null : PixelRange.Parse(range) },
        };
        Task server = await federation.StartAsync(new() { Schema = schema, MinimumClients = 1, Rounds = 1 });
        using var channel = new CoordinatorChannel(federation.Device("site", "unread").Options);
        var calls = new Federation.FederationClient(channel.Grpc);
        string token = CoordinatorChannel.ReadFile(federation.PathOf("state/enrolment.token"), "enrolment token").Trim();

        await DescribeAsync(CoordinatorConnection.Revision);
        Exception? refusal = await Record.ExceptionAsync(() => DescribeAsync(revision: 2));
        await federation.StopAsync(server);

        if (range is null) Assert.Null(refusal);
        else Assert.Contains($"pixel_range {range}: upgrade", refusal?.Message, StringComparison.Ordinal);

        async Task DescribeAsync(int revision)
        {
            Metadata headers = [new(CoordinatorConnection.RevisionHeader, $"{revision}")];
            await calls.DescribeAsync(new() { EnrolmentToken = token }, headers);
        }
    }
}
