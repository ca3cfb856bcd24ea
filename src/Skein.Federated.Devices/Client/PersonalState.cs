using System.Text;
using Google.Protobuf;
using Microsoft.Extensions.Logging;

namespace Skein.Federated.Devices.Client;

/// <summary>A trainer that can keep a personal model.</summary>
internal interface IPersonalTrainer : ILocalTrainer
{
    /// <summary>The state of the current training; null without a personal model. Vectors and their length exclude its head.</summary>
    PersonalState? Personal { get; set; }
}

/// <summary>
/// A device's personal parameters, which are stored after each round's training and before its update. A file has a checksum, a byte that
/// is 1 if only DP-SGD has trained them, and the float32 values.
/// </summary>
/// <remarks>
/// The file is <c>personal-ROUND</c> in the state folder. That round's training counts even if its update is late. A device that trains in
/// no round gets only the shared model, and a warning. When a new run replaces an unfinished one, the parameters stay in the folder as
/// <c>before-run-N.personal-ROUND</c>, but cannot be exported. Rounds with personal models are always synchronous.
/// </remarks>
internal sealed class PersonalState(DeviceState state, PersonalTerms terms, float[] initialHead, ILogger? logger = null)
{
    private const int FlagOffset = HMACSHA256.HashSizeInBytes;

    public PersonalTerms Terms => terms;

    /// <summary>The coordinator's initial values of the personal layers; empty if the shared model is complete.</summary>
    public float[] InitialHead => initialHead;

    /// <summary>Gives a trainer the state that a run's terms require.</summary>
    /// <exception cref="FederatedException">The trainer cannot follow the terms.</exception>
    public static async Task AttachAsync(
        ILocalTrainer trainer, PersonalTerms? terms, CoordinatorConnection coordinator, DeviceState state, ILogger logger,
        CancellationToken cancellationToken)
    {
        var personalizing = trainer as IPersonalTrainer;
        personalizing?.Personal = null;
        if (terms is null) return;
        if (personalizing is null)
        {
            throw new FederatedException(
                "this run has personal models (fedper or ditto), which custom trainers cannot keep: use a FederatedClient");
        }

        float[] head = terms.HeadLength == 0
            ? []
            : await DownloadHeadAsync(trainer, terms, coordinator, cancellationToken).ConfigureAwait(false);
        personalizing.Personal = new(state, terms, head, logger);
    }

    /// <summary>Reads the parameters before a round, or else the latest; null if no round has trained any.</summary>
    /// <exception cref="FederatedException">The file is damaged or foreign, or would void the round's privacy.</exception>
    public float[]? Read(LocalRound? round = null)
    {
        if (state.FindPersonalBefore(round?.Round ?? int.MaxValue) is not { } path) return null;
        ReadOnlySpan<byte> content = File.ReadAllBytes(path);
        if (content.Length <= FlagOffset || !content.StartsWith(ComputeChecksum(content[FlagOffset..])))
        {
            throw new FederatedException(
                $"the personal model {path} is damaged or belongs to another federation: restore it, or delete it and lose its training");
        }

        // Through such a head, one sample would change the gradients of all others, which clipping does not bound.
        if (round?.PrivateSteps is not null && content[FlagOffset] == 0)
        {
            throw new FederatedException($"round {round.Round} uses DP-SGD, but {path} was trained without it: ask for a --new-run");
        }

        return MemoryMarshal.Cast<byte, float>(content[(FlagOffset + 1)..]).ToArray();
    }

    /// <exception cref="FederatedException">The training has diverged in a round without differential privacy.</exception>
    public void Write(LocalRound round, float[] parameters)
    {
        if (!Array.TrueForAll(parameters, float.IsFinite))
        {
            string problem =
                $"this device's personal model has diverged in round {round.Round}: ask for a lower learning rate or ditto:LAMBDA";
            if (!round.HasNoise) throw new FederatedException(problem);

            // The coordinator would see the device leave because of its data, which epsilon does not cover.
            logger?.LogWarning("{Problem}. It keeps its earlier parameters", problem);
            return;
        }

        byte[] content = [Convert.ToByte(round.PrivateSteps is not null), .. MemoryMarshal.AsBytes(parameters.AsSpan())];
        state.KeepPersonal(round.Round, file =>
        {
            file.Write(ComputeChecksum(content));
            file.Write(content);
        });
    }

    private static async Task<float[]> DownloadHeadAsync(
        ILocalTrainer trainer, PersonalTerms terms, CoordinatorConnection coordinator, CancellationToken cancellationToken)
    {
        if (terms.HeadLength <= trainer.Signature.StatisticsLength || terms.HeadLength >= trainer.Length)
        {
            throw new FederatedException(
                $"the coordinator makes {terms.HeadLength} of the model's {trainer.Length} values personal: use the same version of Skein");
        }

        return await coordinator.DownloadAsync(terms.InitialHead, terms.HeadLength, null, cancellationToken).ConfigureAwait(false)
            ?? throw new FederatedException("the coordinator no longer has the initial personal layers: start this device again");
    }

    // The key ties a file to this device and to the terms.
    private byte[] ComputeChecksum(ReadOnlySpan<byte> content) =>
        HMACSHA256.HashData([.. Encoding.UTF8.GetBytes(state.Identity.Secret), .. terms.ToByteArray()], content);
}
