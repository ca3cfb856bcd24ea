using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Privacy;

/// <summary>The names of the data that an ε protects, as in the field <c>privacy_unit</c>.</summary>
internal static class PrivacyUnit
{
    public const string Row = "row", Group = "group", Site = "site";

    public static string Of(PrivacyScope scope, bool isByGroup)
    {
        if (scope != PrivacyScope.Samples) return Site;
        return isByGroup ? Group : Row;
    }
}
