using System.Collections.Concurrent;
using Grpc.Core;
using Microsoft.AspNetCore.Connections.Features;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Server.Grains;
using static Skein.Federated.Devices.Protocol.JoinRequest.Types;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Authenticates devices, and admits one process per identity whose model matches the coordinator's. Thread-safe.</summary>
internal sealed class DeviceSessions(
    IGrainFactory grains, ModelSlot model, TrainingWatch watch, FinalDelivery delivery, RunGuard runs, SiteGroups groups,
    FederatedServerOptions options)
{
    /// <summary>The length limit of a device's name and secret.</summary>
    public const int LongestName = 255;

    /// <summary>The header with the ID of a session.</summary>
    public const string SessionHeader = "skein-session";

    private const int PixelRangeRevision = 3, PersonalRevision = 4, PaddingRevision = 5, MaxStepsRevision = 6;

    // The time for this process to start training after another has seen the column statistics complete.
    private static readonly TimeSpan StartTime = TimeSpan.FromSeconds(15);

    private readonly FederatedStrategy strategy = options.CreateStrategy();
    private readonly ConcurrentDictionary<int, bool> earlierSites = new(), sitesWithOwnRange = new(), stretchingSites = new();
    private int hasReportedOldDevice;

    private string Optimizer => strategy.Configure(options.Local).Optimizer;

    private bool Regularizes => strategy.Configure(options.Local) is not { WeightDecay: null, MaxGradientNorm: null };

    /// <summary>Returns the client that made a call for the training.</summary>
    /// <param name="context">The call.</param>
    /// <param name="mayPrecedeJoin">Whether the call may still belong to the column statistics.</param>
    /// <exception cref="RpcException">The device is unknown, revoked, superseded, or too old for this training run.</exception>
    public async Task<int> IdentifyAsync(ServerCallContext context, bool mayPrecedeJoin = false)
    {
        string? session = context.RequestHeaders.GetValue(SessionHeader);
        int client = await AuthenticateAsync(context, session).ConfigureAwait(false);
        if (!mayPrecedeJoin) await runs.CheckSessionAsync(client, context).ConfigureAwait(false);
        await AwaitTrainingAsync(context).ConfigureAwait(false);
        if (session is null) await AdmitOldDeviceAsync(client).ConfigureAwait(false);
        delivery.See(client, ConnectionOf(context));
        return client;
    }

    /// <summary>Starts a device's session, or replies with the model that it should have.</summary>
    public async Task<JoinReply> JoinAsync(JoinRequest request, ServerCallContext context)
    {
        int client = await AuthenticateAsync(context, session: null).ConfigureAwait(false);
        if (context.RequestHeaders.GetValue(SessionHeader) is not { Length: > 0 and <= LongestName } session
            || request.Name.Length > LongestName)
        {
            throw UpdateReceiver.Refusal($"joining needs a '{SessionHeader}' header and a name of at most {LongestName} characters");
        }

        if (options.HasPrograms && request.Optimizers != Optimizers.Custom)
        {
            throw new RpcException(new Status(StatusCode.FailedPrecondition, WeightsModel.NeedsProgram));
        }

        await runs.CheckJoinAsync(client, context).ConfigureAwait(false);
        await AwaitTrainingAsync(context).ConfigureAwait(false);
        if (request.Model != model.Value.Signature.Digest)
        {
            await WarnAsync(client, "was refused: its model has other tensor names, shapes or frozen values").ConfigureAwait(false);
            return new JoinReply { Expected = ModelTensors.Parser.ParseFrom(model.Value.Signature.ToBytes()) };
        }

        string? problem = request.Optimizers switch
        {
            Optimizers.SgdOnly when Optimizer != LocalTraining.Sgd => $"trains only with plain SGD, but this run uses {Optimizer}",
            Optimizers.Custom when strategy.NeedsSgd is { } reason =>
                $"has an optimizer of its own, but {strategy.GetType().Name} needs plain SGD, because {reason}",
            Optimizers.Custom when options.Local.WeightDecay is not null => "has an optimizer of its own, but this run sets a weight decay",
            _ when !request.Regularizes && Regularizes => "cannot apply this run's weight decay or gradient clipping: upgrade Skein",
            _ => null,
        };
        if (problem is not null) throw await RefusalAsync(client, problem).ConfigureAwait(false);
        if (!request.AdoptsLoss) await CheckScalesAsync(client, request).ConfigureAwait(false);
        if (request.HasOwnData)
        {
            await grains.GetGrain<IPopulationGrain>(0).NoteOwnDataAsync().ConfigureAwait(false);
            model.HasSeenOwnData = true;
        }

        await grains.GetGrain<IDeviceGrain>(client)
            .BeginSessionAsync(session, request.HasName ? request.Name : null, request.Scores, request.FewestInSum, request.ScoresCompactly)
            .ConfigureAwait(false);
        delivery.Join(client, ConnectionOf(context));
        return new JoinReply { Personal = model.Value.Personal, TakesPieces = true };
    }

    /// <summary>Returns the refusal of a device that can only train networks.</summary>
    public static RpcException NeedsTrees() => new(new Status(
        StatusCode.FailedPrecondition,
        "this federation grows trees, which edge devices, custom trainers and older versions of Skein cannot: join with skein federated "
        + "client --data, or a DeviceJob, of the coordinator's version"));

    /// <summary>Returns the words that follow a device's name when its privacy policy has refused the run.</summary>
    public static string Explain(PolicyRefusal refusal)
    {
        if (!refusal.ExceedsBudget) return "has left, because its privacy policy refuses this run; the device's own log has the details";
        string restart = RemainingRun.DescribeRestart(refusal) is { } changed ? $", or restart this server with {changed}" : "";
        return $"has left, because the run would exceed its privacy budget: have it raise its --max-epsilon{restart}";
    }

    /// <summary>Returns the site that made a call in a federation of trees. A process's first call starts its session.</summary>
    public async Task<int> IdentifySiteAsync(ServerCallContext context, bool isFirst = false)
    {
        // A site that still grows an earlier training's trees must hear of the new run, whatever that trains.
        string? session = context.RequestHeaders.GetValue(SessionHeader);
        int client = await AuthenticateAsync(context, isFirst ? null : session).ConfigureAwait(false);
        if (!options.GrowsTrees || session is not { Length: > 0 and <= LongestName })
        {
            await runs.CheckSessionAsync(client, context).ConfigureAwait(false);
            throw UpdateReceiver.Refusal($"this call needs a federation of trees and a '{SessionHeader}' header");
        }

        if (!isFirst) return client;
        await runs.CheckJoinAsync(client, context).ConfigureAwait(false);
        await grains.GetGrain<IDeviceGrain>(client).BeginSessionAsync(session, null).ConfigureAwait(false);
        return client;
    }

    /// <summary>Ends a device's session.</summary>
    public async Task EndAsync(int client)
    {
        await grains.GetGrain<IDeviceGrain>(client).EndSessionAsync().ConfigureAwait(false);
        delivery.Release(client);
    }

    /// <summary>Logs a warning that begins with the client's number and name.</summary>
    public async Task WarnAsync(int client, string text) =>
        options.Logger.LogWarning("{Client} {Event}", await grains.LabelAsync(client).ConfigureAwait(false), text);

    /// <summary>Returns the client that made a call, without requiring a session unless one is given.</summary>
    public async Task<int> AuthenticateAsync(ServerCallContext context, string? session = null)
    {
        int client = await CheckCredentialsAsync(context, session).ConfigureAwait(false);
        await runs.CheckCallAsync(client, context).ConfigureAwait(false);
        CheckRevision(context);
        await NameEarlierSiteAsync(client, context).ConfigureAwait(false);
        await NameSiteWithOwnRangeAsync(client, context).ConfigureAwait(false);
        await NameStretchingSiteAsync(client, context).ConfigureAwait(false);
        await groups.CheckAsync(client, context).ConfigureAwait(false);
        return client;
    }

    /// <summary>Returns the enrolled client that made a call, whether or not it suits this training.</summary>
    public async Task<int> CheckCredentialsAsync(ServerCallContext context, string? session = null)
    {
        string[] words = context.RequestHeaders.GetValue("authorization")?.Split(' ', '.') ?? [];
        if (words is ["Bearer", var number, var secret] && int.TryParse(number, out int client) && client >= 0)
        {
            Credentials credentials = await grains.GetGrain<IDeviceGrain>(client).AuthenticateAsync(secret, session).ConfigureAwait(false);
            if (credentials == Credentials.Valid) return client;
            if (credentials == Credentials.Superseded)
            {
                await WarnAsync(client, "is a duplicate: two processes use the same identity, and the earlier one was refused")
                    .ConfigureAwait(false);
                throw new RpcException(new Status(
                    StatusCode.FailedPrecondition,
                    $"another process has joined with the same identity (client {client}), probably from a copy of this device's state "
                    + "folder: start each device with its own, initially empty folder"));
            }
        }

        throw new RpcException(new Status(
            StatusCode.Unauthenticated,
            "the device is not known here, or was revoked: ask the coordinator's operator for a token, and enrol with an empty folder"));
    }

    /// <exception cref="RpcException">The caller's release would ignore an option of this run.</exception>
    public void CheckRevision(ServerCallContext context)
    {
        string? option = RunGuard.RevisionOf(context) switch
        {
            0 => options.OptionOfLatestSites ?? options.OptionOfCurrentSites,
            1 => options.OptionOfLatestSites,
            _ => null,
        };
        if (options.RequiresPixelRange && IgnoresPixelRange(context)) option ??= $"the pixel_range {options.PixelRange}";
        if (strategy.Personalization is not null && RunGuard.RevisionOf(context) < PersonalRevision)
        {
            option ??= $"the personal models of {strategy.GetType().Name}";
        }

        if (RunGuard.RevisionOf(context) < MaxStepsRevision && strategy.Configure(options.Local).MaxSteps != int.MaxValue)
        {
            option ??= $"the {nameof(LocalTraining.MaxSteps)} of the local training";
        }

        if (option is null) return;
        throw new RpcException(new Status(
            StatusCode.FailedPrecondition, $"this site runs an older version of Skein, which cannot follow {option}: upgrade it"));
    }

    private static bool IsOfEarlierRelease(ServerCallContext context) => RunGuard.RevisionOf(context) == 0;

    private bool IgnoresPixelRange(ServerCallContext context) =>
        options.PixelRange is not null && RunGuard.RevisionOf(context) < PixelRangeRevision;

    private async Task NameSiteWithOwnRangeAsync(int client, ServerCallContext context)
    {
        if (!IgnoresPixelRange(context) || !sitesWithOwnRange.TryAdd(client, true)) return;
        await WarnAsync(
            client,
            $"runs an older version of Skein, which ignores the pixel range {options.PixelRange}. 8-bit images are not affected, but it "
            + "scales 16-bit images differently from the shared model: if the site has any, ask it to upgrade")
            .ConfigureAwait(false);
    }

    private async Task NameStretchingSiteAsync(int client, ServerCallContext context)
    {
        if (!options.PadsImages || RunGuard.RevisionOf(context) >= PaddingRevision || !stretchingSites.TryAdd(client, true)) return;
        await WarnAsync(
            client,
            "runs an older version of Skein, which stretches the images that this detector pads. If they have other proportions than "
            + "the schema's, it learns and scores distorted objects: ask the site to upgrade")
            .ConfigureAwait(false);
    }

    private async Task NameEarlierSiteAsync(int client, ServerCallContext context)
    {
        if (!options.HasSchema || !IsOfEarlierRelease(context) || !earlierSites.TryAdd(client, true)) return;
        await WarnAsync(
            client,
            "runs an older version of Skein. It can train, but a secure sum may show its own scores, it may send the values of its group "
            + "column, it counts rows and not groups, it keeps no record of what it sends, and it does not notice changed rows: ask the "
            + "site to upgrade")
            .ConfigureAwait(false);
    }

    private async Task AwaitTrainingAsync(ServerCallContext context)
    {
        if (options.GrowsTrees) throw NeedsTrees();
        await watch.Started.WaitAsync(StartTime, context.CancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        if (watch.Started.IsCompleted) return;
        throw new RpcException(model.Filled.IsCompleted || options.HasPrograms
            ? new Status(StatusCode.Unavailable, "the coordinator is starting")
            : new Status(
                StatusCode.FailedPrecondition,
                "this run builds its model from a schema and the devices' column statistics: join with a current Skein and --data"));
    }

    private async Task<RpcException> RefusalAsync(int client, string problem)
    {
        await WarnAsync(client, problem).ConfigureAwait(false);
        return new RpcException(new Status(StatusCode.FailedPrecondition, $"this device {problem}"));
    }

    // Releases ignore the fields of the preprocessing that they do not know. Such fields appear only if none answered the statistics.
    private async Task CheckScalesAsync(int client, JoinRequest request)
    {
        if (options.DescribeScales?.Invoke() is not var (skewed, changesLoss)) return;
        if (await grains.GetGrain<IDeviceGrain>(client).DescribeAsync().ConfigureAwait(false) is not { EncodesRows: true }) return;

        // Logarithmic scales came in the same release as weight decay, which a request with only plain SGD never claims.
        if (skewed is not null && request is { Regularizes: false, Optimizers: not Optimizers.SgdOnly })
        {
            throw await RefusalAsync(
                client,
                $"runs an older version of Skein, which cannot apply the agreed logarithmic scale of '{skewed}': upgrade it, or start a "
                + "new federation without --log-scales").ConfigureAwait(false);
        }

        if (!changesLoss) return;
        await WarnAsync(
            client,
            "runs an older version of Skein, which trains with the plain squared error although the target is skewed or has extreme "
            + "values. Its largest targets weigh more than the other devices', and its loss is on another scale: upgrade it")
            .ConfigureAwait(false);
    }

    // Releases without sessions neither prove their frozen values nor cap their own weight.
    private async Task AdmitOldDeviceAsync(int client)
    {
        string? need = model.Plan is not null ? "apply the agreed preprocessing"
            : model.Value.Signature.HasFrozenParameters ? "compare the model's frozen parameters"
            : Optimizer != LocalTraining.Sgd ? $"train with {Optimizer}"
            : Regularizes ? "apply weight decay or gradient clipping"
            : options is { SecureAggregation: true, MaxClientWeight: not null } ? "cap its weight in a secure sum"
            : null;
        if (need is not null)
        {
            throw await RefusalAsync(client, $"runs an older version of Skein, which cannot {need}: upgrade it").ConfigureAwait(false);
        }

        if (Interlocked.Exchange(ref hasReportedOldDevice, 1) != 0) return;
        await WarnAsync(
            client, "runs an older version of Skein: for such devices only the model's size is compared, and duplicates are not detected")
            .ConfigureAwait(false);
    }

    /// <summary>Returns the token that the closing of a call's connection cancels.</summary>
    public static CancellationToken ConnectionOf(ServerCallContext context) =>
        context.GetHttpContext().Features.Get<IConnectionLifetimeFeature>()!.ConnectionClosed;
}
