using Skein.Data.Tables.Records;
using Skein.Jobs.Records.Mapping;

namespace Skein.Jobs.Migrations;

/// <summary>Lets a map that a release up to 0.6.0 began finish with the conversions of its first parts.</summary>
internal static class RoundingMap
{
    private const ValueLoss Released =
        ValueLoss.DecimalPlaces | ValueLoss.Ticks | ValueLoss.Nanoseconds | ValueLoss.EmptyString | ValueLoss.NaN;

    /// <summary>Returns the losses that a stored map has accepted without being asked. Release 0.3.0 accepted any.</summary>
    public static ValueLoss FindAccepted(MapManifest? stored) => stored switch
    {
        { ExactTypes: false } => ValueLoss.All,
        { ExactValues: false } => Released,
        _ => ValueLoss.None,
    };
}
