using Grpc.Core;
using Grpc.Net.Client;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Rendezvous;

namespace Skein.ParameterServer.Control;

/// <summary>Asks a server of a job for its statistics. Thread-safe.</summary>
internal sealed class ShardControlClient : IDisposable
{
    private readonly string address;
    private readonly TimeSpan timeout;
    private readonly GrpcChannel channel;
    private readonly Protocol.Shard.ShardClient calls;

    /// <summary>Creates a client, which connects on its first call.</summary>
    /// <param name="host">The server's host (<see cref="ServerView.Host"/>).</param>
    /// <param name="port">Its <see cref="ServerView.ControlPort"/>.</param>
    /// <param name="secret">The job's secret.</param>
    /// <param name="timeout">How long each call may take.</param>
    public ShardControlClient(string host, int port, JobSecret secret, TimeSpan timeout)
    {
        address = AuthenticatedConnection.Name(host, port);
        this.timeout = timeout;
        channel = ControlChannel.Open(host, port, secret, timeout);
        calls = new Protocol.Shard.ShardClient(channel);
    }

    /// <summary>Returns the server's cumulative statistics.</summary>
    /// <exception cref="SkeinException">The server was not reached, or did not answer in time.</exception>
    public async Task<ShardStatistics> GetStatisticsAsync(CancellationToken cancellationToken = default)
    {
        using AsyncUnaryCall<Protocol.GetStatisticsReply> call =
            calls.GetStatisticsAsync(new(), deadline: DateTime.UtcNow + timeout, cancellationToken: cancellationToken);
        Protocol.GetStatisticsReply reply;
        try
        {
            reply = await call.ResponseAsync.ConfigureAwait(false);
        }
        catch (RpcException error)
        {
            cancellationToken.ThrowIfCancellationRequested();
            throw ControlChannel.Explain(error, error.StatusCode == StatusCode.DeadlineExceeded
                ? $"waited {timeout.TotalSeconds:0.###} s for the server at {address} to return its statistics"
                : $"the server at {address} did not return its statistics: {error.Status.Detail}");
        }

        return new ShardStatistics
        {
            Shard = reply.Shard,
            Generation = reply.Generation,
            Updates = reply.Updates,
            Pushes = reply.Pushes,
            Pulls = reply.Pulls,
            RowPulls = reply.RowPulls,
            BytesReceived = reply.BytesReceived,
            BytesSent = reply.BytesSent,
            RejectedPushes = reply.RejectedPushes,
            StoredRows = reply.StoredRows,
            ClockStaleness = [.. reply.ClockStaleness],
            UpdateStaleness = [.. reply.UpdateStaleness],
        };
    }

    /// <summary>Closes the connection.</summary>
    public void Dispose() => channel.Dispose();
}
