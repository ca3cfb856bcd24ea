using Google.Protobuf;

namespace Skein.ParameterServer.Control;

/// <summary>Translates between what is on the wire and what the library's users see.</summary>
internal static class ControlMessages
{
    // Names end up in messages, logs and every view of the job.
    private const int MaximumNameLength = 255;

    public static Protocol.Registration ToMessage(Registration registration)
    {
        var message = new Protocol.Registration { ProcessId = registration.ProcessId, HostName = registration.HostName };
        if (registration is ServerRegistration server)
        {
            message.Server = new Protocol.Server { Host = server.Host, DataPort = server.DataPort, ControlPort = server.ControlPort };
            if (server.Number is { } number) message.Server.Number = number;
        }
        else
        {
            message.Worker = new Protocol.Worker { Rank = ((WorkerRegistration)registration).Rank };
        }

        return message;
    }

    /// <exception cref="InvalidDataException">It is not a registration that a member can send.</exception>
    public static Registration FromMessage(Protocol.Registration message)
    {
        CheckName(message.HostName, "host name");
        switch (message.RoleCase)
        {
            case Protocol.Registration.RoleOneofCase.Worker:
                return new WorkerRegistration(message.Worker.Rank) { ProcessId = message.ProcessId, HostName = message.HostName };
            case Protocol.Registration.RoleOneofCase.Server:
                Protocol.Server server = message.Server;
                CheckName(server.Host, "host");
                CheckPort(server.DataPort);
                CheckPort(server.ControlPort);
                return new ServerRegistration(server.Host, server.DataPort, server.ControlPort)
                {
                    ProcessId = message.ProcessId,
                    HostName = message.HostName,
                    Number = server.HasNumber ? server.Number : null,
                };
            default:
                throw new InvalidDataException("the registration does not specify whether the process is a worker or a server");
        }
    }

    public static Protocol.JobView ToMessage(JobView view, Member member)
    {
        var message = new Protocol.JobView
        {
            Member = member.Id,
            Token = ToBytes(member.Token),
            Generation = view.Generation,
            Settings = view.Settings,
            Ready = view.Ready,
            Finished = view.Finished,
        };
        if (view.Failure is not null) message.Failure = view.Failure;
        message.Workers.AddRange(view.Workers);
        if (member.Registration is ServerRegistration)
        {
            message.WorkerTokens.AddRange(view.WorkerTokens.Select(ToMessage));
            message.ServerTokens.AddRange(view.ServerTokens.Select(ToMessage));
        }

        message.Shards.AddRange(view.Shards.Select(shard => new Protocol.ShardView
        {
            Index = shard.Index,
            Generation = shard.Generation,
            Primary = ToMessage(shard.Primary),
            Backup = shard.Backup is { } backup ? ToMessage(backup) : null,
        }));
        return message;
    }

    public static JobView FromMessage(Protocol.JobView message) => new()
    {
        Generation = message.Generation,
        Settings = message.Settings,
        Ready = message.Ready,
        Finished = message.Finished,
        Failure = message.HasFailure ? message.Failure : null,
        Workers = [.. message.Workers],
        WorkerTokens = message.WorkerTokens.ToDictionary(static token => token.Id, static token => ToToken(token.Token_)),
        ServerTokens = message.ServerTokens.ToDictionary(static token => token.Id, static token => ToToken(token.Token_)),
        Shards =
        [
            .. message.Shards.Select(shard => new ShardView(
                shard.Index, shard.Generation, FromMessage(shard.Primary), shard.Backup is { } backup ? FromMessage(backup) : null)),
        ],
    };

    /// <summary>Makes a token from the bytes that a member proves itself with; an empty one from any that are none.</summary>
    public static Guid ToToken(ByteString bytes) => bytes.Length == 16 ? new Guid(bytes.Span) : Guid.Empty;

    private static ByteString ToBytes(Guid token) => ByteString.CopyFrom(token.ToByteArray());

    private static Protocol.Token ToMessage(KeyValuePair<int, Guid> token) => new() { Id = token.Key, Token_ = ToBytes(token.Value) };

    private static Protocol.ServerView ToMessage(ServerView server) => new()
    {
        Id = server.Id,
        Host = server.Host,
        DataPort = server.DataPort,
        ControlPort = server.ControlPort,
        ProcessId = server.ProcessId,
    };

    private static ServerView FromMessage(Protocol.ServerView message) =>
        new(message.Id, message.Host, message.DataPort, message.ControlPort, message.ProcessId);

    private static void CheckName(string name, string what)
    {
        if (name.Length is 0 or > MaximumNameLength)
        {
            throw new InvalidDataException(
                $"the registration has a {what} of {name.Length} characters; the length must be from 1 to {MaximumNameLength}");
        }
    }

    private static void CheckPort(int port)
    {
        if (port is < 1 or > 65535)
        {
            throw new InvalidDataException($"a server registered with port {port}; the port must be from 1 to 65535");
        }
    }
}
