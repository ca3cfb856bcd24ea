using Google.Protobuf;
using Grpc.Core;
using Grpc.Core.Interceptors;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Devices.Publishing;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Devices.Updates;
using Skein.Training.Compression;
using static Skein.Federated.Devices.Protocol.JoinRequest.Types;

namespace Skein.Federated.Devices.Client;

/// <summary>A device's calls to its coordinator.</summary>
internal sealed partial class CoordinatorConnection : IDisposable
{
    /// <summary>The header with <see cref="Run"/>.</summary>
    public const string RunHeader = "skein-run";

    /// <summary>The header with <see cref="FederatedClientOptions.HasGroups"/>.</summary>
    public const string GroupsHeader = "skein-groups";

    /// <summary>How long a device that leaves tries to tell its coordinator.</summary>
    public static readonly TimeSpan WithdrawalTimeout = TimeSpan.FromSeconds(5);

    // Far below the time after which a round goes on without a device.
    private static readonly TimeSpan AttendancePause = TimeSpan.FromSeconds(2);

    private readonly FederatedClientOptions options;
    private readonly DeviceState? state;
    private readonly DeviceIdentity? known;
    private readonly CoordinatorChannel channel;
    private readonly Federation.FederationClient calls;
    private readonly string session = Guid.NewGuid().ToString("N");

    public CoordinatorConnection(FederatedClientOptions options, DeviceState state)
        : this(options, state.Identity) => this.state = state;

    /// <summary>Creates a connection that cannot enrol, for a device whose state is not open.</summary>
    public CoordinatorConnection(FederatedClientOptions options, DeviceIdentity? known)
    {
        (this.options, this.known) = (options, known);
        Run = options.Run;
        channel = new CoordinatorChannel(options);
        calls = new(options.Sent is { } record ? channel.Grpc.Intercept(record) : channel.Grpc.CreateCallInvoker());
    }

    /// <summary>The <see cref="FederationInfo.Run"/> of all calls, which a later run refuses; null before the device knows it.</summary>
    public int? Run { get; set; }

    /// <summary>Whether the device offers to answer a <see cref="CompactQuery"/> when it joins.</summary>
    public bool ScoresCompactly { get; set; }

    /// <inheritdoc cref="CoordinatorChannel.Visit"/>
    public Visit? Visit { get => channel.Visit; set => channel.Visit = value; }

    /// <summary>Returns whether the device must afford all of a plan. A visitor of a standing federation may stop at any round.</summary>
    public bool IsBoundBy(PrivacyPlan? plan) => plan is not null && !(plan.IsStanding && Visit is not null);

    /// <inheritdoc cref="FederationInfo.FetchAsync"/>
    public async Task<DescribeReply> DescribeAsync(ModelSignature? model, IEnumerable<string> columns, CancellationToken cancellationToken)
    {
        var request = new DescribeRequest { Columns = { columns }, Name = options.Name ?? Environment.MachineName };
        if (Identity?.Client is null) request.EnrolmentToken = CoordinatorChannel.ReadFile(options.TokenFile, "enrolment token").Trim();
        if (model is not null) request.Model = model.Digest;
        request.Roles.Add(options.Roles);
        request.Refusal = options.Refusal;
        DescribeReply reply = await AskAsync(calls.DescribeAsync, request, cancellationToken).ConfigureAwait(false);
        return model is not null && reply.Expected is { } expected ? throw Differs(model, expected) : reply;
    }

    /// <summary>Makes the device known, if it is not yet.</summary>
    public async Task EnrolAsync(CancellationToken cancellationToken)
    {
        if (state!.Identity.Client is not null) return;
        ClientIdentity signer = state.Identity.ToSigner();
        var request = new EnrolRequest
        {
            EnrolmentToken = CoordinatorChannel.ReadFile(options.TokenFile, "enrolment token").Trim(),
            Secret = state.Identity.Secret,
            Name = options.Name ?? Environment.MachineName,
            SigningKey = ByteString.CopyFrom(signer.PublicKey.Span),
        };
        if (options.Client is { } client) request.Client = client;
        EnrolReply reply = await AskAsync(calls.EnrolAsync, request, cancellationToken).ConfigureAwait(false);
        state.Publish(reply.Client, signer);
        state.Identity = state.Identity with { Client = reply.Client };
    }

    /// <summary>Starts this process's session, which ends any other with the same identity.</summary>
    /// <returns>The terms of the device's personal model; null if it keeps none.</returns>
    /// <exception cref="FederatedException">The coordinator's model differs; the message names the tensor.</exception>
    public async Task<PersonalTerms?> JoinAsync(
        ModelSignature model, bool hasOwnData, CancellationToken cancellationToken, OptimizerSupport optimizers = default,
        bool scores = false)
    {
        var request = new JoinRequest
        {
            Model = model.Digest,
            HasOwnData = hasOwnData,
            Optimizers = (Optimizers)optimizers,
            Scores = scores,
            ScoresCompactly = ScoresCompactly,
            FewestInSum = options.Policy.MinimumSumClients ?? 0,
        };
        if (options.Name is { } name) request.Name = name;
        JoinReply reply = await AskAsync(calls.JoinAsync, request, cancellationToken).ConfigureAwait(false);
        return reply.Expected is { } expected ? throw Differs(model, expected) : reply.Personal;
    }

    /// <summary>Tells the coordinator, if it answers promptly, not to wait for this device.</summary>
    public async Task WithdrawAsync(Withdrawal reason)
    {
        using var call = calls.WithdrawAsync(reason, Headers, TimeProvider.System.GetUtcNow().UtcDateTime + WithdrawalTimeout);
        await ((Task)call.ResponseAsync).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
    }

    /// <summary>Withdraws and waits for the next day if today's traffic limit has no room for a transfer.</summary>
    /// <returns>Whether the device paused, and must join again.</returns>
    /// <exception cref="FederatedException">The transfer exceeds a whole day's limit.</exception>
    public async Task<bool> PauseForAsync(long bytes, CancellationToken cancellationToken)
    {
        // The reserve lets the device announce its next pause.
        bytes += (bytes / 64) + (2 * TrafficBudget.OverheadBytes);
        if (channel.Budget is not { } budget || budget.Allows(bytes)) return false;
        if (Visit is not null) throw new VisitOverException();
        await WithdrawAsync(new() { IsPause = true }).ConfigureAwait(false);
        await budget.WaitAsync(bytes, cancellationToken).ConfigureAwait(false);
        return true;
    }

    /// <summary>Downloads the training package, resuming after an interruption.</summary>
    /// <param name="known">The package that the device has, or an empty array. It is returned if it is still current.</param>
    /// <param name="largest">The size limit in bytes.</param>
    /// <param name="cancellationToken">Stops the download.</param>
    /// <param name="published">The number of a published model, to download one of its files instead; 0 for none.</param>
    /// <param name="file">That file.</param>
    /// <returns>The content; null if the column statistics must be completed first, or the published file is missing.</returns>
    /// <exception cref="FederatedException">The coordinator has no package, or it is too large or damaged.</exception>
    public async Task<byte[]?> DownloadPackageAsync(
        byte[] known, long largest, CancellationToken cancellationToken, int published = 0, PublishedFile file = default)
    {
        (byte[] content, string hash, int received) = (known, HashOf(known), known.Length);
        bool exists = await channel.AskAsync(
            async limit =>
            {
                var request = new PackageRequest { Hash = hash, Offset = received, Published = published, File = file };
                using var call = calls.DownloadPackage(request, Headers, cancellationToken: limit);
                await foreach (PackagePart part in call.ResponseStream.ReadAllAsync(limit).ConfigureAwait(false))
                {
                    if (part.NeedsStatistics || part.IsMissing) return false;
                    if (part.Hash.Length > 0 && part.Hash != hash) (content, hash, received) = (Allocate(part.Bytes), part.Hash, 0);
                    if (part.Content.Length > content.Length - received) break;
                    part.Content.Span.CopyTo(content.AsSpan(received));
                    received += part.Content.Length;
                    channel.NoteProgress();
                }

                return true;
            },
            cancellationToken).ConfigureAwait(false);
        if (!exists) return null;
        return HashOf(content) == hash
            ? content
            : throw new FederatedException($"the coordinator at {options.Server} sent a package that does not match the hash {hash}");

        byte[] Allocate(long bytes) => bytes >= 0 && bytes <= largest
            ? new byte[bytes]
            : throw new FederatedException(
                $"the training package of {options.Server} has {bytes} bytes, and the limit is {largest}",
                new SizeLimitException());
    }

    /// <summary>Waits for a query of the column statistics, or for their end.</summary>
    /// <param name="left">The query that this device has answered or left; 0 for none.</param>
    /// <param name="cancellationToken">Stops waiting.</param>
    public async Task<QueryReply> NextQueryAsync(int left, CancellationToken cancellationToken)
    {
        var request = new NextQueryRequest { LeftRound = left };
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        if (Visit is { } visit) limit.CancelAfter(visit.Wait);
        try
        {
            while (true)
            {
                QueryReply reply = await AskAsync(calls.NextQueryAsync, request, limit.Token).ConfigureAwait(false);
                if (reply.HasPreprocessing || reply.Task is not null) return reply;
            }
        }
        catch (OperationCanceledException) when (limit.IsCancellationRequested && !cancellationToken.IsCancellationRequested)
        {
            throw new VisitOverException();
        }
    }

    /// <summary>Waits a while for something to do.</summary>
    public Task<TaskReply> NextTaskAsync(NextTaskRequest request, CancellationToken cancellationToken) =>
        AskAsync(calls.NextTaskAsync, request, cancellationToken);

    /// <summary>Returns the latest publication. It is empty if there is none.</summary>
    public Task<PublishedOffer> DescribePublishedAsync(int known, CancellationToken cancellationToken) =>
        AskAsync(calls.DescribePublishedAsync, new PublishedRequest { Known = known }, cancellationToken);

    /// <summary>Lets the coordinator notice when this process ends, until the work has ended in whatever way.</summary>
    /// <param name="work">The device's work for a round.</param>
    /// <param name="finished">Cancelled if the last round ends meanwhile.</param>
    public async Task AttendAsync(Task work, CancellationTokenSource? finished = null)
    {
        while (!work.IsCompleted)
        {
            if (channel.Budget?.Allows(TrafficBudget.OverheadBytes) == false)
            {
                await Task.WhenAny(work, PauseAfterAsync(Task.CompletedTask)).ConfigureAwait(false);
                continue;
            }

            using AsyncServerStreamingCall<Nothing> call = calls.Attend(new AttendRequest(), Headers);
            Task<bool> notice = call.ResponseStream.MoveNext();
            await Task.WhenAny(work, notice).ConfigureAwait(false);
            if (finished is not null && notice.IsCompletedSuccessfully && await notice.ConfigureAwait(false))
            {
                await finished.CancelAsync().ConfigureAwait(false);
            }

            await Task.WhenAny(work, PauseAfterAsync(notice)).ConfigureAwait(false);
        }

        // The work's own calls report why the connection broke.
        static async Task PauseAfterAsync(Task broken)
        {
            await broken.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            await Task.Delay(AttendancePause * (0.5 + Random.Shared.NextDouble())).ConfigureAwait(false);
        }
    }

    /// <summary>Gets a vector of that length; what was interrupted goes on where it was.</summary>
    /// <param name="hash">Of what is sent.</param>
    /// <param name="length">The number of values.</param>
    /// <param name="compression">How it is compressed; null for not at all.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <param name="statistics">The number of running statistics at its end, which are never compressed.</param>
    /// <returns>The vector; null when its round is over.</returns>
    /// <exception cref="FederatedException">What has come is another one.</exception>
    public async Task<float[]?> DownloadAsync(
        string hash, int length, CompressionSpec? compression, CancellationToken cancellationToken, int statistics = 0)
    {
        int largest = compression is null ? sizeof(float) * length : CompressedVector.LargestLength(compression, length, statistics);
        var content = new byte[largest];
        int received = 0;
        bool isThere = await channel.AskAsync(
            async limit =>
            {
                var request = new DownloadRequest { Hash = hash, Offset = received };
                using AsyncServerStreamingCall<Part> call = calls.Download(request, Headers, cancellationToken: limit);
                try
                {
                    await foreach (Part part in call.ResponseStream.ReadAllAsync(limit).ConfigureAwait(false))
                    {
                        if (part.Content.Length > content.Length - received) break;
                        part.Content.Span.CopyTo(content.AsSpan(received));
                        received += part.Content.Length;
                        channel.NoteProgress();
                    }

                    return true;
                }
                catch (RpcException error) when (error.StatusCode == StatusCode.NotFound)
                {
                    return false;
                }
            },
            cancellationToken).ConfigureAwait(false);
        if (!isThere) return null;
        ReadOnlySpan<byte> whole = content.AsSpan(0, received);
        if (HashOf(whole) != hash)
        {
            throw new FederatedException($"the coordinator at {options.Server} sent a vector that does not match the hash {hash}");
        }

        return compression is null
            ? MemoryMarshal.Cast<byte, float>(whole).ToArray()
            : CompressedVector.Decode(compression, whole, length, statistics);
    }

    /// <summary>Brings a message of a secure sum.</summary>
    /// <returns>What the next one takes; null when the sum goes on without this device.</returns>
    public async Task<IReadOnlyList<SumPart>?> ExchangeAsync(SumMessage message, CancellationToken cancellationToken)
    {
        while (true)
        {
            SumReply reply = await AskAsync(calls.ExchangeAsync, message, cancellationToken).ConfigureAwait(false);
            if (reply.Outcome == SumReply.Types.Outcome.Waiting) continue;
            return reply.Outcome == SumReply.Types.Outcome.Done ? reply.Parts : null;
        }
    }

    public Task<GatherReply> GatherAsync(GatherRequest request, CancellationToken cancellationToken) =>
        AskAsync(calls.GatherAsync, request, cancellationToken);

    public Task<StepReply> StepAsync(SiteStep step, CancellationToken cancellationToken) =>
        AskAsync(calls.StepAsync, step, cancellationToken);

    /// <summary>Says that the device has the last model, and how good that is for it.</summary>
    public async Task LeaveAsync(Evaluation? evaluation, CancellationToken cancellationToken)
    {
        try
        {
            await AskAsync(calls.LeaveAsync, new Farewell { Evaluation = evaluation }, cancellationToken).ConfigureAwait(false);
        }
        catch (FederatedException error) when (error.IsNewRun)
        {
            // The device's training is complete, and its coordinator no longer waits for it.
        }
    }

    public void Dispose() => channel.Dispose();

    /// <summary>Returns the SHA-256 of what is sent, in lower-case hexadecimal.</summary>
    public static string HashOf(ReadOnlySpan<byte> content) => Convert.ToHexStringLower(SHA256.HashData(content));

    private static DateTime Deadline => TimeProvider.System.GetUtcNow().UtcDateTime + CoordinatorChannel.Silence;

    private DeviceIdentity? Identity => state?.Identity ?? known;

    private Metadata Headers => new()
    {
        { "authorization", $"Bearer {Identity?.Token}" },
        { GroupsHeader, options.HasGroups ? "1" : "0" },
        { "skein-session", session },
        { RunHeader, $"{Run}" },
    };

    private Task<TReply> AskAsync<TRequest, TReply>(
        Func<TRequest, CallOptions, AsyncUnaryCall<TReply>> call, TRequest request, CancellationToken cancellationToken) =>
        channel.AskAsync(limit => call(request, new(Headers, Deadline, limit)).ResponseAsync, cancellationToken);

    private FederatedException Differs(ModelSignature model, ModelTensors expected) => new(
        $"this device's model differs from that of the coordinator at {options.Server}: {model.DifferenceFrom(expected)}; "
        + "use the same architecture and the same frozen weights on both");
}
