using Skein.Core.Notices;
using Skein.Data;
using Skein.Data.Preprocessing.Plan;
using Skein.Jobs.Federated.Tasks;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

internal static class PartyData
{
    /// <summary>Reads and checks all labeled data of a path, as a site does.</summary>
    public static PartySamples Read(this SchemaFederation task, string path, TableOptions options, ColumnRoles? roles = null) =>
        task.Read(new PartyFile(path, options, SourceColumn: null, NoticeLog.Raise) { Roles = roles });
}
