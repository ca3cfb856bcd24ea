using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Shards;

namespace Skein.ParameterServer.Client;

/// <content>Clipping needs the norm over all shards, which do not talk to each other, so the workers carry it.</content>
internal sealed partial class ParameterServerClient
{
    private bool NeedsWholeNorm(StepPush push) => channels.Length > 1 && push.MaxNorm is { } limit && double.IsFinite(limit);

    private bool ExchangesNorms(StepPush push) => isSynchronous && NeedsWholeNorm(push);

    /// <summary>Returns the limits that each shard gets with a push; null if nothing is clipped.</summary>
    private PushClipping[]? DescribeClipping(StepPush push, RowGradients[][] rows)
    {
        if (push is { MaxNorm: null, MaxValue: null }) return null;
        if (!isSynchronous && !push.IsPartOfBatch)
        {
            throw new ArgumentException($"asynchronous servers clip only pushes with {nameof(push.IsPartOfBatch)}: set it", nameof(push));
        }

        bool estimatesNorm = !isSynchronous && NeedsWholeNorm(push);
        double[] parts = [.. channels.Select(channel => estimatesNorm ? SumSquares(channel, push, rows[channel.Index]) : 0)];
        var whole = new PushClipping(push.MaxNorm ?? double.PositiveInfinity, push.MaxValue ?? double.PositiveInfinity, parts.Sum());
        return [.. parts.Select(part => whole with { ShardSquaredNorm = part })];
    }

    private double SumSquares(ShardChannel channel, StepPush push, RowGradients[] rows)
    {
        double sum = rows.Sum(static table => ShardGradients.SumSquares(table.Gradients));
        foreach (ParameterSlice slice in channel.Layout.Slices)
        {
            ParameterMemory gradient = push.Gradients[parameterIndex[slice.Parameter]];
            if (!gradient.IsAbsent) sum += ShardGradients.SumSquares(gradient.Slice(slice.Start, slice.Length));
        }

        return sum;
    }

    /// <summary>Sends a synchronous push, waits for all other workers' pushes, and returns the squared norm of their mean.</summary>
    private double PushForNorm(long clock, Action<ShardChannel> requestPush)
    {
        var parts = new double[channels.Length];
        ForAll(
            channel =>
            {
                requestPush(channel);
                channel.Request(new MessageHeader { Kind = MessageKind.PullNorm, Clock = clock + 1 });
            },
            channel =>
            {
                channel.Receive(MessageKind.Acknowledged);
                parts[channel.Index] = channel.Receive(MessageKind.Norm).Weight;
            });
        return parts.Sum();
    }
}
