using System.Text;
using Skein.Federated.Devices.Client;

namespace Skein.Federated.Devices.Sites;

/// <summary>
/// The sites with which this one has grown trees under required secure aggregation, in the file <c>sites</c> of its state. The difference
/// between the sums over two sets of sites is the sum over those that only one set has, so only the site's owner may change the set.
/// </summary>
internal sealed class KnownSites
{
    private const string FileName = "sites";

    private readonly string path;
    private readonly MemberList? accepted;

    /// <exception cref="FederatedException">The file of <see cref="FederatedClientOptions.AcceptedSites"/> cannot be read.</exception>
    public KnownSites(FederatedClientOptions options)
    {
        path = Path.Combine(options.StateDirectory, FileName);
        if (options.AcceptedSites is { } file) accepted = MemberList.Read(file, "list of accepted sites");
    }

    /// <summary>Returns whether the site of this state directory has recorded its peers.</summary>
    public static bool AreRecorded(string state) => File.Exists(Path.Combine(state, FileName));

    /// <summary>Checks any secure sum, which need not include all sites, for sites that have joined.</summary>
    /// <exception cref="FederatedException">The owner has not accepted one.</exception>
    public void Admit(SecureSum sum)
    {
        if (Read() is not { } known) return;
        string[] joined = [.. List(sum).Except(known)];
        if (joined is []) return;
        string[] strangers = [.. joined.Where(site => accepted?.Members.Contains(site) != true)];
        if (strangers is not [])
        {
            throw new FederatedException(
                $"this site's policy refuses a secure sum with {Name(strangers)}, which joined after it grew trees with {Name(known)}: to "
                + "accept that, get the file 'member' from each new site's --state, and pass their lines as --accept-sites FILE"
                + accepted?.Hint);
        }

        Write(known.Concat(joined));
    }

    /// <summary>Checks a session of trees, which includes all sites, for sites that have left, and records its sites.</summary>
    /// <exception cref="FederatedException">The owner has not accepted these sites.</exception>
    public void Keep(SecureSum session)
    {
        string[] sites = List(session);
        IReadOnlySet<string>? known = Read();
        if (known?.SetEquals(sites) == true) return;

        // A file that only allows sites to join must not let the coordinator drop any.
        bool listsExactly = accepted?.Members.SetEquals(sites) == true;
        if (known?.Except(sites).ToArray() is [_, ..] left && !listsExactly)
        {
            throw new FederatedException(
                $"this site's policy refuses to grow trees without {Name(left)}, because the difference of the sums would reveal the "
                + $"histograms of a site that left: to accept that, pass --accept-sites FILE with exactly the lines of {Name(sites)} from "
                + path + accepted?.Hint);
        }

        Write(sites);
    }

    private static string[] List(SecureSum sum) =>
        [.. sum.Members.Select(static member => DeviceState.DescribeMember(member.Client, member.Content.Span))];

    private static string Name(IEnumerable<string> sites) =>
        string.Join(", ", sites.Select(static line => $"client {line.Split(' ')[0]}"));

    private IReadOnlySet<string>? Read() => File.Exists(path) ? MemberList.Read(path, "list of known sites").Members : null;

    private void Write(IEnumerable<string> sites)
    {
        string text = string.Concat(sites.Select(static line => $"{line}\n"));
        DeviceFiles.Write(path, file => file.Write(Encoding.ASCII.GetBytes(text)));
    }
}
