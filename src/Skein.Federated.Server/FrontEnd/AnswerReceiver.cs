using Grpc.Core;
using Skein.Federated.Devices.Statistics;
using static Skein.Federated.Devices.Client.CoordinatorConnection;
using static Skein.Federated.Devices.Protocol.UpdateReply.Types;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Receives the answers to queries. Their pieces wait in the store, so each may reach another server. Thread-safe.</summary>
internal sealed class AnswerReceiver(IGrainFactory grains, CoordinatorStore store, ModelSlot model, FederatedServerOptions options)
{
    /// <summary>Stores a piece of a client's answer. After the last one, the answer counts.</summary>
    public async Task<UpdateReply> ReceiveAsync(int client, IAsyncStreamReader<AnswerPart> parts, CancellationToken cancellationToken)
    {
        if (!await parts.MoveNext(cancellationToken).ConfigureAwait(false)) throw UpdateReceiver.Refusal("the answer is empty");
        AnswerPart first = parts.Current;
        var late = new UpdateReply { Outcome = Outcome.Late };
        await model.AwaitPhaseAsync().ConfigureAwait(false);
        IRoundsGrain rounds = model.CurrentGrain(grains);
        if (await rounds.ExpectedBytesAsync(client, first.Round).ConfigureAwait(false) is not { } expected) return late;
        byte[] piece = await ReadPieceAsync(parts, expected, cancellationToken).ConfigureAwait(false);
        byte[]? content = first.HasMore ? piece : await JoinAsync(client, first, piece, expected).ConfigureAwait(false);
        if (content is null) return late;

        string name = first.HasMore ? RoundsGrain.PieceName(client, first.Round, first.Piece) : RoundsGrain.AnswerName(client, first.Round);
        await store.WriteAsync(name, content).ConfigureAwait(false);
        bool isInTime = first.HasMore
            ? await rounds.ExpectedBytesAsync(client, first.Round).ConfigureAwait(false) is not null
            : await rounds.AnswerAsync(client, first.Round).ConfigureAwait(false);
        if (isInTime) return new() { Outcome = first.HasMore ? Outcome.Incomplete : Outcome.Accepted };
        await store.DeleteAsync(name).ConfigureAwait(false);
        return late;
    }

    private static async Task<byte[]> ReadPieceAsync(
        IAsyncStreamReader<AnswerPart> parts, int expected, CancellationToken cancellationToken)
    {
        AnswerPart first = parts.Current;
        long room = expected - ((long)(uint)first.Piece * PieceBytes);
        using var piece = new MemoryStream();
        do
        {
            if (parts.Current.Content.Length > room - piece.Length) throw UpdateReceiver.Refusal($"the answer exceeds {expected} bytes");
            parts.Current.Content.WriteTo(piece);
        }
        while (await parts.MoveNext(cancellationToken).ConfigureAwait(false));

        if (first.HasMore && piece.Length != PieceBytes) throw UpdateReceiver.Refusal($"a piece must have {PieceBytes} bytes");
        return piece.ToArray();
    }

    /// <returns>The whole answer; null if its query has ended and deleted a piece.</returns>
    private async Task<byte[]?> JoinAsync(int client, AnswerPart header, byte[] last, int expected)
    {
        var answer = new byte[(header.Piece * PieceBytes) + last.Length];
        last.CopyTo(answer, header.Piece * PieceBytes);
        for (int piece = 0; piece < header.Piece; piece++)
        {
            byte[]? earlier = await store.ReadAsync(RoundsGrain.PieceName(client, header.Round, piece)).ConfigureAwait(false);
            if (earlier is null) return null;
            earlier.CopyTo(answer, piece * PieceBytes);
        }

        bool isValid = options.SecureAggregation ? answer.Length == expected : AnswerFormat.IsValid(answer, expected / sizeof(long));
        return isValid ? answer : throw UpdateReceiver.Refusal($"the answer has {answer.Length} bytes, but the query needs {expected}");
    }
}
