using Grpc.Core;

namespace Skein.Federated.Devices.Client;

/// <summary>Why a coordinator that has begun another run refuses a device. The names are part of the protocol.</summary>
internal enum RunRefusal
{
    /// <summary>The call belongs to an earlier run. The device can join the new one by itself.</summary>
    MissedRun,

    /// <summary>The device has the preprocessing of an earlier run.</summary>
    EarlierPreprocessing,
}

/// <summary>Carries a <see cref="RunRefusal"/> in a call's trailers.</summary>
internal static class RunRefusals
{
    private const string Trailer = "skein-refusal";

    private const string MissedRunText = $"{RunFollower.NewRun}: start this site again to join it";
    private const string EarlierPreprocessingText =
        $"{RunFollower.NewRun}, and this device has the preprocessing of an earlier one: start it again. A program must fetch the "
        + "preprocessing with DeviceStatistics.ContributeAsync, and prepare its model and samples anew";

    public static RpcException CreateError(RunRefusal refusal)
    {
        string text = refusal == RunRefusal.MissedRun ? MissedRunText : EarlierPreprocessingText;
        return new(new Status(StatusCode.FailedPrecondition, text), new Metadata { { Trailer, refusal.ToString() } });
    }

    /// <summary>Returns the refusal of a failed call; null for any other error.</summary>
    public static RunRefusal? Find(Exception? error) =>
        error is RpcException call && Enum.TryParse(call.Trailers.GetValue(Trailer), out RunRefusal refusal) ? refusal : null;
}
