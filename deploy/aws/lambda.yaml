# The function behind `skein train --functions`; see docs/scale/parameter-servers.md.
AWSTemplateFormatVersion: "2010-09-09"
Description: A Skein training function with a signed URL, and a policy for its driver.

Parameters:
  Image:
    Type: String
    Description: The tool's container image in this region's ECR, with the same version of Skein as the driver.
  StorageBucket:
    Type: String
    Description: The existing bucket of --storage.
  StoragePrefix:
    Type: String
    Default: rounds
    AllowedPattern: "[^/*?]([^*?]*[^/*?])?"
    Description: The prefix of --storage, without a slash at either end.
  DataBucket:
    Type: String
    Description: The existing bucket of the training and test data. It may be the storage's.
  DataPrefix:
    Type: String
    Default: data
    AllowedPattern: "([^/*?][^*?]*)?"
    Description: The start of the data's keys; empty for the whole bucket.
  MemorySize:
    Type: Number
    Default: 2048
    MinValue: 512
    MaxValue: 10240
    Description: Memory in MB. The smallest job needs about 300, and Lambda gives one vCPU per 1,769.
  DiskSize:
    Type: Number
    Default: 2048
    MinValue: 512
    MaxValue: 10240
    Description: The size of /tmp in MB, for the base model, a worker's state and cached data.
  Timeout:
    Type: Number
    Default: 300
    MinValue: 30
    MaxValue: 900
    Description: The longest invocation in seconds. Pass the same value as --function-timeout.

Resources:
  Logs:
    Type: AWS::Logs::LogGroup
    Properties:
      RetentionInDays: 14

  # Both the function and the driver have these permissions.
  StoragePolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Sid: ListData
            Effect: Allow
            Action: s3:ListBucket
            Resource: !Sub arn:${AWS::Partition}:s3:::${DataBucket}
            Condition:
              StringLike:
                s3:prefix: !Sub ${DataPrefix}*
          - Sid: ReadData
            Effect: Allow
            Action: s3:GetObject
            Resource: !Sub arn:${AWS::Partition}:s3:::${DataBucket}/${DataPrefix}*
          - Sid: ListRounds
            Effect: Allow
            Action: s3:ListBucket
            Resource: !Sub arn:${AWS::Partition}:s3:::${StorageBucket}
            Condition:
              StringLike:
                s3:prefix: !Sub ${StoragePrefix}/*
          # The upload of a large file removes the parts that a killed invocation has left.
          - Sid: ListUnfinishedUploads
            Effect: Allow
            Action: s3:ListBucketMultipartUploads
            Resource: !Sub arn:${AWS::Partition}:s3:::${StorageBucket}
          - Sid: ExchangeRounds
            Effect: Allow
            Action: [s3:GetObject, s3:PutObject, s3:AbortMultipartUpload]
            Resource: !Sub arn:${AWS::Partition}:s3:::${StorageBucket}/${StoragePrefix}/*

  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal:
              Service: lambda.amazonaws.com
            Action: sts:AssumeRole
      ManagedPolicyArns:
        - !Ref StoragePolicy
      Policies:
        - PolicyName: write-logs
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: [logs:CreateLogStream, logs:PutLogEvents]
                Resource: !GetAtt Logs.Arn

  Function:
    Type: AWS::Lambda::Function
    Properties:
      PackageType: Image
      Architectures: [x86_64]
      Code:
        ImageUri: !Ref Image
      ImageConfig:
        EntryPoint: [/opt/skein/skein]
        Command: [function]
      Role: !GetAtt Role.Arn
      MemorySize: !Ref MemorySize
      EphemeralStorage:
        Size: !Ref DiskSize
      Timeout: !Ref Timeout
      Environment:
        Variables:
          # Only /tmp is writable.
          XDG_CACHE_HOME: /tmp
      LoggingConfig:
        LogGroup: !Ref Logs

  Url:
    Type: AWS::Lambda::Url
    Properties:
      TargetFunctionArn: !GetAtt Function.Arn
      AuthType: AWS_IAM

  DriverPolicy:
    Type: AWS::IAM::ManagedPolicy
    Properties:
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          # A function URL needs both actions.
          - Sid: Invoke
            Effect: Allow
            Action: [lambda:InvokeFunctionUrl, lambda:InvokeFunction]
            Resource: !GetAtt Function.Arn
          - Sid: DeleteOldRounds
            Effect: Allow
            Action: s3:DeleteObject
            Resource: !Sub arn:${AWS::Partition}:s3:::${StorageBucket}/${StoragePrefix}/*

Outputs:
  TrainOptions:
    Description: The options for skein train.
    Value: !Sub --strategy local-sgd --functions ${Url.FunctionUrl} --storage s3://${StorageBucket}/${StoragePrefix} --function-timeout ${Timeout}
  DriverPolicies:
    Description: Attach both to the role or user that runs skein train.
    Value: !Sub ${StoragePolicy} ${DriverPolicy}
